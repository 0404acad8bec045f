package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// keptLeaseTTL is the default, which the longest pause of faults.go exceeds.
const keptLeaseTTL = 3 * time.Second

// keptLease is a lease with one key, renewed through every member.
type keptLease struct {
	id    clientv3.LeaseID
	ttl   time.Duration
	mutex sync.Mutex
	// renewed is when the last acknowledged renewal was sent; ended is when the lease was missed.
	renewed, ended time.Time
	renewals       int
}

func grantKeptLease(c *cluster, ttl time.Duration) *keptLease {
	lease, client := &keptLease{ttl: ttl}, c.members[0].client
	c.eventually("a lease", func(ctx context.Context) error {
		lease.renewed = time.Now()
		granted, err := client.Grant(ctx, int64(ttl/time.Second))
		if err == nil {
			lease.id = granted.ID
			_, err = client.Put(ctx, "leased", "", clientv3.WithLease(lease.id))
		}
		return err
	})
	return lease
}

// renew sends one keep-alive through the member.
func (l *keptLease) renew(m *member) {
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	sent := time.Now()
	_, err := m.client.KeepAliveOnce(ctx, l.id)
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if err == nil {
		l.renewals++
		if sent.After(l.renewed) {
			l.renewed = sent
		}
	} else if errors.Is(err, rpctypes.ErrLeaseNotFound) && l.ended.IsZero() {
		l.ended = time.Now()
	}
}

// judge runs after the last renewal. The lease must have lived until then, and must now expire.
// On a stalled machine no renewal may succeed for a whole TTL; only a timed run fails for that.
func (l *keptLease) judge(c *cluster, timed bool) {
	if !l.ended.IsZero() {
		gap := l.ended.Sub(l.renewed)
		demand(gap >= l.ttl && !timed, "the lease was gone %v after its last renewal", gap)
		fmt.Println("not checked: the lease, because no renewal was acknowledged for", gap)
	}
	demand(l.renewals > 0, "no renewal was acknowledged")
	c.eventually("the lease to expire without renewals", func(ctx context.Context) error {
		response, err := c.members[0].client.Get(ctx, "leased")
		if err == nil && response.Count > 0 {
			return errors.New("its key exists")
		}
		return err
	})
	gap := time.Since(l.renewed)
	demand(gap >= l.ttl, "the lease's key was gone %v after its last renewal", gap)
}
