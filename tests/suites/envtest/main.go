// Command envtest uses controller-runtime's envtest as an operator's tests do: it starts a control
// plane with a CRD, takes an object through its life under a watch, and stops. TEST_ASSET_ETCD and
// TEST_ASSET_KUBE_APISERVER name the programs. The store's log goes to the standard output.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

// patience bounds each phase. The defaults are too short for a busy machine.
const patience = 3 * time.Minute

var widgets = schema.GroupVersion{Group: "ringbolt.test", Version: "v1"}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() (err error) {
	environment := &envtest.Environment{
		UseExistingCluster:       new(false),
		CRDDirectoryPaths:        []string{"tests/suites/envtest/widgets.yaml"},
		ErrorIfCRDPathMissing:    true,
		CRDInstallOptions:        envtest.CRDInstallOptions{MaxTime: patience},
		ControlPlaneStartTimeout: patience,
		ControlPlaneStopTimeout:  patience,
		ControlPlane: envtest.ControlPlane{
			Etcd:      &envtest.Etcd{Out: os.Stdout, Err: os.Stdout},
			APIServer: &envtest.APIServer{Out: os.Stderr, Err: os.Stderr},
		},
	}
	defer func() { err = errors.Join(err, environment.Stop()) }()
	config, err := environment.Start()
	if err != nil {
		return err
	}
	api, err := client.NewWithWatch(config, client.Options{})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return watchLife(ctx, api)
}

// watchLife demands one event for each change of a widget, in order.
func watchLife(ctx context.Context, api client.WithWatch) error {
	list := &unstructured.UnstructuredList{}
	list.SetGroupVersionKind(widgets.WithKind("WidgetList"))
	if err := api.List(ctx, list); err != nil {
		return fmt.Errorf("list: %w", err)
	}
	from := &metav1.ListOptions{ResourceVersion: list.GetResourceVersion()}
	watcher, err := api.Watch(ctx, list, &client.ListOptions{Raw: from})
	if err != nil {
		return fmt.Errorf("watch: %w", err)
	}
	defer watcher.Stop()
	if err := live(ctx, api); err != nil {
		return err
	}
	for _, expected := range []struct {
		kind  watch.EventType
		phase string
	}{{watch.Added, ""}, {watch.Modified, "Ready"}, {watch.Deleted, "Ready"}} {
		event := <-watcher.ResultChan()
		widget, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			return fmt.Errorf("expected %v, but the watch ended: %v", expected, event)
		}
		phase, _, _ := unstructured.NestedString(widget.Object, "status", "phase")
		if event.Type != expected.kind || phase != expected.phase {
			return fmt.Errorf("expected %v, got %s of %v", expected, event.Type, widget)
		}
	}
	return nil
}

// live creates a widget, sets its status, tries a stale update, and deletes it.
func live(ctx context.Context, api client.Client) error {
	widget := &unstructured.Unstructured{}
	widget.SetGroupVersionKind(widgets.WithKind("Widget"))
	widget.SetNamespace("default")
	widget.SetName("first")
	if err := api.Create(ctx, widget); err != nil {
		return fmt.Errorf("create: %w", err)
	}
	stale := widget.DeepCopy()
	widget.Object["status"] = map[string]any{"phase": "Ready"}
	if err := api.Status().Update(ctx, widget); err != nil {
		return fmt.Errorf("update: %w", err)
	}
	stale.SetLabels(map[string]string{"stale": "true"})
	if err := api.Update(ctx, stale); !apierrors.IsConflict(err) {
		return fmt.Errorf("a stale update is no conflict: %v", err)
	}
	if err := api.Delete(ctx, widget); err != nil {
		return fmt.Errorf("delete: %w", err)
	}
	if err := api.Get(ctx, client.ObjectKeyFromObject(stale), stale); !apierrors.IsNotFound(err) {
		return fmt.Errorf("a deleted widget is not reported as missing: %v", err)
	}
	return nil
}
