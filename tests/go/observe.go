package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// The failover run's clients and checks, for a cluster that a script operates on.

const (
	// observeTick is the interval of progress notes, and of the writes that measure pauses.
	observeTick = 10 * time.Millisecond
	// ticksPerFault makes the clients move on to new keys, as the faults of a failover run do.
	ticksPerFault = 100
)

// observe runs until SIGTERM, and then judges the history. For each acknowledged write it appends
// the number of its member to the file.
func (t *traffic) observe(endpoints []string, noted string, seed int64, timed bool, leaseTTL time.Duration) (code int) {
	defer func() {
		if reason := recover(); reason != nil {
			fmt.Println("FAILED:", reason)
			code = 1
		}
	}()
	file, err := os.OpenFile(noted, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	terminated, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	run := &failoverRun{
		cluster: &cluster{}, began: time.Now(), leaseTTL: leaseTTL,
		restMax: 60 * time.Millisecond, callMax: 2 * time.Second,
	}
	for index, endpoint := range endpoints {
		server := &Server{Fixed: endpoint, TLS: t.tlsConfig()}
		run.members = append(run.members, &member{Server: server, index: index, client: server.Client()})
	}
	run.checkDuring(seed, timed, os.TempDir(), func() {
		var pauses pauseMeter
		for tick, count := 1, 0; terminated.Err() == nil; tick++ {
			time.Sleep(observeTick)
			run.demandNoFailure()
			run.injected.Store(int64(tick / ticksPerFault))
			count = run.noteWrites(file, count)
			if t.pauses {
				go pauses.write(run.members[tick%len(run.members)])
			}
		}
		if t.pauses {
			fmt.Println("the longest pause of writes:", pauses.longest().Round(time.Millisecond))
		}
	})
	return 0
}

// noteWrites notes the calls after the first `count`, and returns the number of all calls.
func (r *failoverRun) noteWrites(file *os.File, count int) int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for _, call := range r.calls[count:] {
		if call.Output.(outcome).wrote {
			_, err := fmt.Fprintln(file, call.ClientId/clientsPerMember+1)
			must(err)
		}
	}
	return len(r.calls)
}

// pauseMeter finds the longest time in which no member acknowledged a write. Its writes do not
// wait for each other, so a dropped proposal does not count as a pause until its timeout.
type pauseMeter struct {
	mutex sync.Mutex
	last  time.Time
	pause time.Duration
}

func (p *pauseMeter) write(m *member) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := m.client.Put(ctx, "probe", ""); err != nil {
		return
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if !p.last.IsZero() {
		p.pause = max(p.pause, time.Since(p.last))
	}
	p.last = time.Now()
}

func (p *pauseMeter) longest() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.pause
}
