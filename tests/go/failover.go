package main

import (
	"context"
	"fmt"
	"math/rand"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The failover run: clients read, write, watch and renew a lease on every member while one member
// after another suffers a fault (faults.go). The calls must be linearizable (linearizable.go), the
// history must hold every acknowledged write, the watcher of each member must have seen exactly
// that history, and the lease must have lived (keptlease.go).

const (
	clientsPerMember = 3
	// Clients share few keys, so that their calls conflict. They move on to new keys after some
	// faults, because porcupine's memory is quadratic in the calls on one key.
	sharedKeys    = 4
	faultsPerKeys = 5
	// The prefix is the one that crashRun.watch follows.
	lastKey = "cr/end"
)

// failoverRun shares the crash run's record of failures, revisions and acknowledged writes.
type failoverRun struct {
	crashRun
	*cluster
	began    time.Time
	injected atomic.Int64
	calls    []porcupine.Operation
	// A client rests for up to restMax between calls, and waits up to callMax for a response.
	restMax, callMax time.Duration
	leaseTTL         time.Duration
}

// faultPlan is the number of faults, and the bound of the delays that are drawn before each.
type faultPlan struct {
	count    int
	delayMax time.Duration
}

func runFailover(
	template *Server, size int, plan faultPlan, seed int64, timed bool, leaseTTL time.Duration,
) (code int) {
	fmt.Printf("failover run: %d members, %d faults, delays up to %v, seed %d\n",
		size, plan.count, plan.delayMax, seed)
	run := &failoverRun{
		cluster: newCluster(template, size), began: time.Now(), leaseTTL: leaseTTL,
		restMax: 8 * time.Millisecond, callMax: 5 * time.Second,
	}
	defer func() {
		if reason := recover(); reason != nil {
			fmt.Println("FAILED:", reason)
			code = 1
		}
		for _, m := range run.members {
			m.Kill()
		}
	}()
	for _, m := range run.members {
		run.launch(m)
	}
	run.checkDuring(seed, timed, template.Dir, func() {
		run.injectFaults(plan, rand.New(rand.NewSource(seed)))
	})
	run.demandRunning()
	return 0
}

// checkDuring runs the clients until `operate` returns, and judges what they saw.
func (r *failoverRun) checkDuring(seed int64, timed bool, directory string, operate func()) {
	r.awaitWrites(r.members)
	lease := grantKeptLease(r.cluster, r.leaseTTL)
	var clients sync.WaitGroup
	var watchers []func(int64) []*clientv3.Event
	for _, m := range r.members {
		for i := range clientsPerMember {
			id := m.index*clientsPerMember + i
			clients.Go(func() { r.load(m, id, seed+int64(id)) })
		}
		clients.Go(func() {
			for ; !r.stop.Load(); time.Sleep(100 * time.Millisecond) {
				lease.renew(m)
			}
		})
		watchers = append(watchers, startWatcher(m))
	}
	operate()
	r.stop.Store(true)
	clients.Wait()
	r.demandNoFailure()
	lease.judge(r.cluster, timed)
	r.judgeHistory(watchers, directory)
}

func (r *failoverRun) demandNoFailure() {
	if failure := r.failure.Load(); failure != nil {
		panic(failure)
	}
}

func (r *failoverRun) injectFaults(plan faultPlan, random *rand.Rand) {
	for number := range plan.count {
		if plan.delayMax > 0 {
			r.network.drawDelays(len(r.members), plan.delayMax, random)
		}
		time.Sleep(time.Duration(100+random.Intn(300)) * time.Millisecond)
		r.demandNoFailure()
		next, victim, role := faults[number%len(faults)], r.leader(), "leader"
		if next.ofFollower {
			victim, role = r.others(victim)[random.Intn(len(r.members)-1)], "follower"
		}
		fmt.Printf("%s fault %d, %s m%d: %s\n",
			time.Now().UTC().Format("15:04:05.000"), number+1, role, victim.index, next.name)
		next.inject(r.cluster, victim)
		r.network.heal(random.Intn(2) == 0)
		r.awaitWrites(r.members)
		r.injected.Add(1)
	}
}

// load is one client: it makes one call at a time on its member, and records each.
func (r *failoverRun) load(m *member, id int, seed int64) {
	random := rand.New(rand.NewSource(seed))
	known := map[string]int64{}
	for sequence := 0; !r.stop.Load(); sequence++ {
		time.Sleep(time.Duration(random.Int63n(int64(r.restMax))))
		number := random.Intn(sharedKeys)
		key := fmt.Sprintf("cr/%d/%d", r.injected.Load()/faultsPerKeys, number)
		call := request{
			kind: []callKind{callGet, callGet, callPut, callSwap}[random.Intn(4)],
			key:  key, value: uniqueValue(number, id, sequence), expected: known[key],
		}
		// Some calls give up during a fault, and others outlast it.
		limit := []time.Duration{250 * time.Millisecond, r.callMax}[random.Intn(2)]
		highest, sent := r.highest.Load(), time.Since(r.began)
		after, revision, err := call.send(m.client, limit)
		answered := time.Since(r.began)
		if err == nil {
			r.observe(highest, revision)
			known[key] = after.revision
		} else if after = (outcome{isUnknown: true}); call.kind == callGet {
			continue
		}
		r.mutex.Lock()
		r.calls = append(r.calls, porcupine.Operation{
			ClientId: id, Input: call, Output: after, Call: int64(sent), Return: int64(answered),
		})
		if after.wrote {
			r.acked = append(r.acked, written{key: key, value: call.value, revision: revision})
		}
		r.mutex.Unlock()
	}
}

// send makes the call, and returns its outcome and the revision of the response's header.
func (call request) send(c *clientv3.Client, limit time.Duration) (outcome, int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	wrote := func(revision int64) (outcome, int64, error) {
		return outcome{register: register{call.value, revision}, wrote: true}, revision, nil
	}
	read := func(response *clientv3.GetResponse, revision int64) (after outcome, _ int64, _ error) {
		for _, kv := range response.Kvs {
			after.register = register{string(kv.Value), kv.ModRevision}
		}
		return after, revision, nil
	}
	switch call.kind {
	case callGet:
		response, err := c.Get(ctx, call.key)
		if err != nil {
			return outcome{}, 0, err
		}
		return read(response, response.Header.Revision)
	case callPut:
		response, err := c.Put(ctx, call.key, call.value)
		if err != nil {
			return outcome{}, 0, err
		}
		return wrote(response.Header.Revision)
	default:
		response, err := c.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(call.key), "=", call.expected)).
			Then(clientv3.OpPut(call.key, call.value)).Else(clientv3.OpGet(call.key)).Commit()
		if err != nil {
			return outcome{}, 0, err
		}
		if response.Succeeded {
			return wrote(response.Header.Revision)
		}
		return read((*clientv3.GetResponse)(response.Responses[0].GetResponseRange()), response.Header.Revision)
	}
}

// startWatcher watches the member from revision 1. The result returns the events up to a revision.
func startWatcher(m *member) func(last int64) []*clientv3.Event {
	watcher := &crashRun{server: m.Server}
	until, events := make(chan int64, 1), make(chan []*clientv3.Event, 1)
	go func() { events <- watcher.watch(until) }()
	return func(last int64) []*clientv3.Event {
		until <- last
		seen := <-events
		demand(watcher.failure.Load() == nil, "on m%d, %v", m.index, watcher.failure.Load())
		return seen
	}
}

func (r *failoverRun) judgeHistory(watchers []func(int64) []*clientv3.Event, directory string) {
	var last int64
	r.eventually("the last write", func(ctx context.Context) error {
		response, err := r.members[0].client.Put(ctx, lastKey, time.Now().String())
		if err == nil {
			last = response.Header.Revision
		}
		return err
	})
	history := startWatcher(r.members[0])(last)
	r.verify(history)
	for _, m := range r.members {
		r.compare(watchers[m.index](last), history)
		r.compare(startWatcher(m)(last), history)
	}
	r.demandNoFailure()
	calls := resolveUnknown(r.calls, history)
	demandLinearizable(calls, directory)
	demandStaleReadIsFound(calls)
	fmt.Printf("passed: %d linearizable calls, %d acknowledged writes, %d events on each member\n",
		len(calls), len(r.acked), len(history))
}
