package main

import (
	"context"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/utils/clock"
)

const namespace = "default"

// A resource is what one apiserver has for one kind of object: a watch cache in front of a client
// of the store. All resources here hold ConfigMaps.
type resource struct {
	name    string
	storage storage.Interface
}

func newObject() runtime.Object { return &corev1.ConfigMap{} }

func newList() runtime.Object { return &corev1.ConfigMapList{} }

// open connects to one member, and waits until the cache is filled.
func open(ctx context.Context, endpoint, name string) resource {
	scheme := runtime.NewScheme()
	must(corev1.AddToScheme(scheme))
	format, version := protobuf.NewSerializer(scheme, scheme), corev1.SchemeGroupVersion
	codec := serializer.NewCodecFactory(scheme).CodecForVersions(format, format, version, version)

	config := storagebackend.NewDefaultConfig("/registry", codec)
	config.Transport.ServerList = []string{endpoint}
	group, prefix := schema.GroupResource{Resource: name}, "/"+name
	identity := func(key string) (string, string, error) {
		space, object, isValid := strings.Cut(strings.TrimPrefix(key, prefix+"/"), "/")
		if !isValid {
			return "", "", fmt.Errorf("%q is not the key of an object", key)
		}
		return object, space, nil
	}
	store, _, err := factory.Create(*config.ForResource(group), newObject, newList, identity, prefix)
	must(err)

	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             store,
		Versioner:           storage.APIObjectVersioner{},
		GroupResource:       group,
		EventsHistoryWindow: config.EventsHistoryWindow,
		ResourcePrefix:      prefix,
		KeyFunc: func(object runtime.Object) (string, error) {
			metadata, err := meta.Accessor(object)
			if err != nil {
				return "", err
			}
			return prefix + "/" + metadata.GetNamespace() + "/" + metadata.GetName(), nil
		},
		GetAttrsFunc: storage.DefaultNamespaceScopedAttr,
		NewFunc:      newObject,
		NewListFunc:  newList,
		Codec:        codec,
		Clock:        clock.RealClock{},
	})
	must(err)
	must(cache.Wait(ctx))
	return resource{name, cacher.NewCacheDelegator(cache, store)}
}

func (r resource) key(name string) string { return "/" + r.name + "/" + namespace + "/" + name }

func (r resource) create(ctx context.Context, name, value string) {
	object := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Data:       map[string]string{"value": value},
	}
	must(r.storage.Create(ctx, r.key(name), object, newObject(), 0))
}

func (r resource) update(ctx context.Context, name, value string) {
	change := func(old runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
		object := old.(*corev1.ConfigMap).DeepCopy()
		object.Data["value"] = value
		return object, nil, nil
	}
	must(r.storage.GuaranteedUpdate(ctx, r.key(name), newObject(), false, nil, change, nil))
}

func (r resource) delete(ctx context.Context, name string) {
	allow := storage.ValidateAllObjectFunc
	must(r.storage.Delete(ctx, r.key(name), newObject(), nil, allow, nil, storage.DeleteOptions{}))
}

// get is a consistent read. It returns the object's value, or "" if there is no such object.
func (r resource) get(ctx context.Context, name string) string {
	var object corev1.ConfigMap
	must(r.storage.Get(ctx, r.key(name), storage.GetOptions{IgnoreNotFound: true}, &object))
	return object.Data["value"]
}

// list is a consistent read of all objects. It returns their values by name.
func (r resource) list(ctx context.Context) map[string]string {
	var list corev1.ConfigMapList
	options := storage.ListOptions{Recursive: true, Predicate: storage.Everything}
	must(r.storage.GetList(ctx, "/"+r.name+"/", options, &list))
	values := map[string]string{}
	for _, object := range list.Items {
		values[object.Name] = object.Data["value"]
	}
	return values
}
