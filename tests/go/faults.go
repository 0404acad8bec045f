package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// fault is something that happens to one member. `inject` returns when the other members have
// acknowledged writes in spite of it. The caller heals the network.
type fault struct {
	name       string
	ofFollower bool
	inject     func(c *cluster, victim *member)
}

// faults are injected in this order, again and again; a short run has only the first ones.
var faults = []fault{
	{"kill -9", false, killMember},
	{"partition", false, isolate},
	{"pause", false, pause(0)},
	{"cannot send", false, cutOutgoing},
	{"cannot receive", false, cutIncoming},
	{"partition", true, isolate},
	{"kill -9", false, killMember},
	{"pause beyond the lease's default TTL", false, pause(keptLeaseTTL + 500*time.Millisecond)},
	{"cannot receive", true, cutIncoming},
	{"kill -9", true, killMember},
	{"one link cut", false, cutOneLink},
	{"cannot send", true, cutOutgoing},
	{"kill -9", false, killMember},
	{"pause", true, pause(0)},
}

// outage is the least duration of a one-way or partial cut: two election timeouts.
const outage = 600 * time.Millisecond

func killMember(c *cluster, victim *member) {
	victim.KillAlive()
	c.awaitWrites(c.others(victim))
	c.launch(victim)
}

func pause(least time.Duration) func(*cluster, *member) {
	return func(c *cluster, victim *member) {
		must(victim.cmd.Process.Signal(syscall.SIGSTOP))
		over := time.After(least)
		c.awaitWrites(c.others(victim))
		<-over
		must(victim.cmd.Process.Signal(syscall.SIGCONT))
	}
}

func cutOutgoing(c *cluster, victim *member) {
	for _, other := range c.others(victim) {
		c.network.cut(victim, other)
	}
	time.Sleep(outage)
	c.awaitWrites(c.others(victim))
}

func cutIncoming(c *cluster, victim *member) {
	for _, other := range c.others(victim) {
		c.network.cut(other, victim)
	}
	time.Sleep(outage)
	c.awaitWrites(c.others(victim))
}

// cutOneLink separates two members, which both still reach the rest.
func cutOneLink(c *cluster, victim *member) {
	others := c.others(victim)
	c.network.cut(victim, others[0])
	c.network.cut(others[0], victim)
	time.Sleep(outage)
	c.awaitWrites(others[1:])
}

// isolate makes the victim a minority, and checks what it serves and refuses.
func isolate(c *cluster, victim *member) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	var watch clientv3.WatchChan
	c.eventually("a watch that requires a leader", func(context.Context) error {
		watch = victim.client.Watch(ctx, "unused", clientv3.WithCreatedNotify())
		if response := <-watch; !response.Created || response.Err() != nil {
			return fmt.Errorf("not created: %v", response.Err())
		}
		return nil
	})
	for _, other := range c.others(victim) {
		c.network.cut(victim, other)
		c.network.cut(other, victim)
	}
	// At once, while a leader still takes itself for one.
	demandRefusals(victim)
	c.awaitWrites(c.others(victim))
	select {
	case response := <-watch:
		demand(errors.Is(response.Err(), rpctypes.ErrNoLeader),
			"in a minority, a watch that requires a leader got %v, %v", response, response.Err())
	case <-time.After(patience):
		panic("in a minority, a watch that requires a leader does not end")
	}
	demandRefusals(victim)
	c.eventually("a serializable read in a minority", func(ctx context.Context) error {
		response, err := victim.client.Get(ctx, "probe", clientv3.WithSerializable())
		demand(err != nil || response.Count == 1, "a serializable read in a minority lacks a key")
		return err
	})
}

func demandRefusals(isolated *member) {
	ctx, cancel := context.WithTimeout(context.Background(), 400*time.Millisecond)
	defer cancel()
	var writeError, readError error
	var calls sync.WaitGroup
	calls.Go(func() { _, writeError = isolated.client.Put(ctx, "minority", "") })
	calls.Go(func() { _, readError = isolated.client.Get(ctx, "probe") })
	calls.Wait()
	demand(writeError != nil, "a minority acknowledged a write")
	demand(readError != nil, "a minority served a linearizable read")
}
