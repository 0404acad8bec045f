// Command kubestorage uses kube-apiserver's storage layer and watch cache as two apiservers do, each
// on its own member. It proves that a read through the second is never stale after a write through
// the first, and prints what the gets have cost.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/binarylog"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	storagefeature "k8s.io/apiserver/pkg/storage/feature"
	"k8s.io/apiserver/pkg/util/feature"
)

const (
	// patience detects hangs, not slowness.
	patience      = 10 * time.Minute
	writeInterval = 2 * time.Millisecond
	manyClients   = 16
)

var (
	writerURL = flag.String("writer", "", "client URL of the member that gets the writes")
	readerURL = flag.String("reader", "", "client URL of the member that gets the reads")
	rounds    = flag.Int("rounds", 100, "gets of each client in each situation")
	tracePath = flag.String("trace", "", "file for all messages to and from the store")
	gates     = flag.String("feature-gates", "", "as kube-apiserver's flag")
)

// A scenario has the same resource in both apiservers, and another resource in the first.
type scenario struct {
	writer, reader, other resource
	wire                  *wire
}

func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func main() {
	flag.Parse()
	must(feature.DefaultMutableFeatureGate.Set(*gates))
	trace := io.Discard
	if *tracePath != "" {
		file, err := os.Create(*tracePath)
		must(err)
		trace = file
	}
	s := scenario{wire: newWire(trace)}
	binarylog.SetSink(s.wire)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	s.writer, s.reader = open(ctx, *writerURL, "configmaps"), open(ctx, *readerURL, "configmaps")
	s.other = open(ctx, *writerURL, "others")
	// Until the library has learned the server's version, it reads past its cache.
	for !storagefeature.DefaultFeatureSupportChecker.Supports(storage.RequestWatchProgress) {
		must(ctx.Err())
		time.Sleep(10 * time.Millisecond)
	}
	s.other.create(ctx, "busy", "0")
	s.checkLifeCycles(ctx)
	sent := s.wire.take()
	fmt.Printf("%d watches, %d of them with prev_kv\n", sent.watches, sent.prevKVs)

	fmt.Printf("%-38s %6s %8s %8s %15s %18s\n",
		"situation", "gets", "p50 ms", "p99 ms", "revision reads", "progress requests")
	s.measure(ctx, "nothing is written", 1, false)
	s.measure(ctx, "after an update", 1, true)
	stop := s.keepOtherBusy(ctx)
	s.measure(ctx, "another resource is busy", 1, false)
	s.measure(ctx, "the same, after an update", 1, true)
	s.measure(ctx, fmt.Sprint("another resource is busy, ", manyClients, " clients"), manyClients, false)
	s.measure(ctx, "the same, after an update", manyClients, true)
	stop()
}

// checkLifeCycles follows each create, update and delete with a get or a list. In every other round
// a write to another resource comes in between, so that the cache needs a progress notification.
func (s scenario) checkLifeCycles(ctx context.Context) {
	for round := range *rounds / 4 {
		name := fmt.Sprint("passing-", round)
		expect := func(value string) {
			if round%2 == 1 {
				s.other.update(ctx, "busy", name+value)
			}
			s.wire.note("expecting %q in %s", value, name)
			if round%4 < 2 {
				checkFresh(name, s.reader.get(ctx, name), value)
			} else {
				checkFresh(name, s.reader.list(ctx)[name], value)
			}
		}
		s.writer.create(ctx, name, "created")
		expect("created")
		s.writer.update(ctx, name, "updated")
		expect("updated")
		s.writer.delete(ctx, name)
		expect("")
	}
}

func checkFresh(name, found, written string) {
	if found != written {
		log.Fatalf("a stale read: %s has %q after %q was written", name, found, written)
	}
}

// measure has each client get an object of its own, and prints one row.
func (s scenario) measure(ctx context.Context, title string, clients int, withUpdates bool) {
	latencies := make([][]time.Duration, clients)
	for client := range clients {
		s.writer.create(ctx, strconv.Itoa(client), "created")
	}
	s.wire.take()
	s.wire.note("situation: %s", title)
	var group sync.WaitGroup
	for client := range clients {
		group.Go(func() { latencies[client] = s.timeGets(ctx, strconv.Itoa(client), withUpdates) })
	}
	group.Wait()
	sent := s.wire.take()
	all := slices.Sorted(slices.Values(slices.Concat(latencies...)))
	percentile := func(p int) float64 { return all[len(all)*p/100].Seconds() * 1e3 }
	fmt.Printf("%-38s %6d %8.2f %8.2f %15d %18d\n",
		title, len(all), percentile(50), percentile(99), sent.revisionReads, sent.progressRequests)
	// Gets that bypass the cache would prove nothing about it.
	if feature.DefaultFeatureGate.Enabled(features.ConsistentGetFromCache) &&
		(sent.revisionReads < len(all) || sent.objectReads > 0) {
		log.Fatalf("not all gets were served from the cache, or the binary log is off: %+v", sent)
	}
	for client := range clients {
		s.writer.delete(ctx, strconv.Itoa(client))
	}
}

func (s scenario) timeGets(ctx context.Context, name string, withUpdates bool) []time.Duration {
	var latencies []time.Duration
	value := "created"
	for round := range *rounds {
		if withUpdates {
			value = strconv.Itoa(round)
			s.writer.update(ctx, name, value)
		}
		// Clients that all wake at once would stay in step.
		time.Sleep(time.Duration(round%7) * time.Millisecond)
		s.wire.note("get %s begins", name)
		begin := time.Now()
		found := s.reader.get(ctx, name)
		latencies = append(latencies, time.Since(begin))
		s.wire.note("get %s ends", name)
		checkFresh(name, found, value)
	}
	return latencies
}

// keepOtherBusy creates objects of the other resource until the returned function is called. Updates
// would wait for their own cache.
func (s scenario) keepOtherBusy(ctx context.Context) (stop func()) {
	done, ticker := make(chan struct{}), time.NewTicker(writeInterval)
	var group sync.WaitGroup
	group.Go(func() {
		for round := 0; ; round++ {
			select {
			case <-done:
				return
			case <-ticker.C:
				s.other.create(ctx, strconv.Itoa(round), "created")
			}
		}
	})
	return func() {
		close(done)
		group.Wait()
	}
}
