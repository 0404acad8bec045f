package main

import (
	"context"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The load of the killed run, with a record of what etcd has acknowledged.

const (
	killedWriters = 6
	password      = "secret"
	// Puts of largeValue bytes fill more than one segment of 64 MB within largeWrites changes.
	largeValue  = 256 << 10
	largeWrites = 400
)

type killedLoad struct {
	round   *killedRound
	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup

	mutex   sync.Mutex
	acked   []written
	highest int64
	// unsure has the keys with a change that is not in acked.
	unsure map[string]bool
	// compacting is the last compaction that was asked for, compacted the last acknowledged one.
	compacting, compacted int64
	// leases and learners tell whether each must exist. One whose removal is under way is left out.
	leases   map[clientv3.LeaseID]bool
	learners map[uint64]bool
	users    []string
}

// enableAuth adds root, and ada, who may use only the keys below k/.
func enableAuth(c *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	check := func(_ any, err error) { must(err) }
	for _, name := range []string{"root", "ada"} {
		check(c.UserAdd(ctx, name, password))
		check(c.RoleAdd(ctx, name))
		check(c.UserGrantRole(ctx, name, name))
	}
	check(c.RoleGrantPermission(ctx, "ada", "k/", "k0", clientv3.PermissionType(clientv3.PermReadWrite)))
	check(c.AuthEnable(ctx))
}

func startKilledLoad(r *killedRound, random *rand.Rand) *killedLoad {
	l := &killedLoad{
		round: r, compacting: -1, compacted: -1,
		unsure: map[string]bool{}, leases: map[clientv3.LeaseID]bool{}, learners: map[uint64]bool{},
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	for id := range killedWriters {
		m, own := r.members[id%r.size], rand.New(rand.NewSource(random.Int63()))
		client := m.client
		if r.auth {
			client = m.ClientAs("ada", password)
			context.AfterFunc(l.ctx, func() { _ = client.Close() })
		}
		l.repeat(0, func(ctx context.Context, step int) {
			l.write(ctx, client, own, fmt.Sprintf("k/%d/%d", id, own.Intn(30)), fmt.Sprint(id, "-", step))
		})
	}
	client := r.members[random.Intn(r.size)].client
	l.repeat(40*time.Millisecond, func(ctx context.Context, _ int) { l.compact(ctx, client) })
	l.repeat(70*time.Millisecond, func(ctx context.Context, step int) {
		if _, err := client.UserAdd(ctx, fmt.Sprint("user", step), password); err == nil {
			l.note(func() { l.users = append(l.users, fmt.Sprint("user", step)) })
		}
	})
	if r.membership {
		l.repeat(10*time.Millisecond, func(ctx context.Context, _ int) { l.changeMembers(ctx, client) })
	}
	return l
}

func (l *killedLoad) repeat(pause time.Duration, work func(ctx context.Context, step int)) {
	l.workers.Add(1)
	go func() {
		defer l.workers.Done()
		for step := 0; l.ctx.Err() == nil; step++ {
			ctx, cancel := context.WithTimeout(l.ctx, 2*time.Second)
			work(ctx, step)
			cancel()
			time.Sleep(pause)
		}
	}()
}

func (l *killedLoad) note(change func()) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	change()
}

func (l *killedLoad) stop() {
	l.cancel()
	l.workers.Wait()
}

// awaitMore returns when so many more changes have been acknowledged.
func (l *killedLoad) awaitMore(count int) {
	l.note(func() { count += len(l.acked) })
	l.round.eventually("acknowledged writes", func(context.Context) (err error) {
		l.note(func() {
			if len(l.acked) < count {
				err = fmt.Errorf("%d of %d", len(l.acked), count)
			}
		})
		return err
	})
}

// change makes a call that changes one key, unless it returns revision 0. A call without an answer
// can take effect after later ones, so its key stays unsure.
func (l *killedLoad) change(change written, call func() (int64, error)) (err error) {
	change.revision, err = call()
	l.note(func() {
		if err != nil {
			l.unsure[change.key] = true
		} else if change.revision != 0 {
			l.acked, l.highest = append(l.acked, change), max(l.highest, change.revision)
		}
	})
	return err
}

func (l *killedLoad) put(ctx context.Context, c *clientv3.Client, key, value string, options ...clientv3.OpOption) error {
	return l.change(written{key: key, value: value}, func() (int64, error) {
		response, err := c.Put(ctx, key, value, options...)
		if err != nil {
			return 0, err
		}
		return response.Header.Revision, nil
	})
}

func (l *killedLoad) write(ctx context.Context, c *clientv3.Client, random *rand.Rand, key, value string) {
	switch kind := random.Intn(12); {
	case kind == 0:
		// These fail when they are applied: the lease is missing, or ada lacks the permission.
		_, _ = c.Put(ctx, key, value, clientv3.WithLease(1))
		_, _ = c.Put(ctx, "outside", value)
	case kind == 1:
		l.lease(ctx, c, "k/leased/"+value, random.Intn(2) == 0)
	case kind == 2:
		_ = l.change(written{key: key, deleted: true}, func() (int64, error) {
			response, err := c.Delete(ctx, key)
			if err != nil || response.Deleted == 0 {
				return 0, err
			}
			return response.Header.Revision, nil
		})
	case kind < 5:
		_ = l.change(written{key: key, value: value}, func() (int64, error) {
			response, err := c.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "<", 3)).
				Then(clientv3.OpPut(key, value), clientv3.OpDelete("k/leftover/", clientv3.WithPrefix())).
				Else(clientv3.OpPut("k/leftover/"+value, value), clientv3.OpGet(key)).Commit()
			if err != nil || !response.Succeeded {
				return 0, err
			}
			return response.Header.Revision, nil
		})
	case l.round.large:
		_ = l.put(ctx, c, key, value+strings.Repeat(".", largeValue))
	default:
		_ = l.put(ctx, c, key, value)
	}
}

// lease puts a key with a lease of its own, and may revoke it.
func (l *killedLoad) lease(ctx context.Context, c *clientv3.Client, key string, revokes bool) {
	granted, err := c.Grant(ctx, 600)
	if err != nil {
		return
	}
	l.note(func() { l.leases[granted.ID] = true })
	if l.put(ctx, c, key, "", clientv3.WithLease(granted.ID)) != nil || !revokes {
		return
	}
	// The revision in the response may be that of a later write, so it is not noted.
	l.note(func() { delete(l.leases, granted.ID); l.unsure[key] = true })
	if _, err = c.Revoke(ctx, granted.ID); err == nil {
		l.note(func() { l.leases[granted.ID] = false })
	}
}

// compact leaves the newest revisions, so that the hash covers history.
func (l *killedLoad) compact(ctx context.Context, c *clientv3.Client) {
	var revision int64
	l.note(func() { revision = l.highest - 150 })
	if revision <= max(l.compacting, 1) {
		return
	}
	l.compacting = revision
	if _, err := c.Compact(ctx, revision); err == nil {
		l.compacted = revision
	}
}

// changeMembers adds a learner that never starts, and removes it. In between, etcd logs and then
// refuses a second learner.
func (l *killedLoad) changeMembers(ctx context.Context, c *clientv3.Client) {
	// An id is derived from the URLs and the second, and must not be that of a removed member.
	urls := func() []string { return []string{l.round.peerURL(3), fmt.Sprint("unix://absent:", rand.Intn(60000))} }
	added, err := c.MemberAddAsLearner(ctx, urls())
	if err != nil {
		return
	}
	l.learners[added.Member.ID] = true
	_, _ = c.MemberAddAsLearner(ctx, urls()[1:])
	delete(l.learners, added.Member.ID)
	if _, err = c.MemberRemove(ctx, added.Member.ID); err == nil {
		l.learners[added.Member.ID] = false
	}
}

// judge demands that a member has everything that was acknowledged.
func (l *killedLoad) judge(c *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	l.judgeKeys(ctx, c)
	l.judgeHistory(ctx, c)
	leases, err := c.Leases(ctx)
	must(err)
	for id, want := range l.leases {
		exists := slices.Contains(leases.Leases, clientv3.LeaseStatus{ID: id})
		demand(exists == want, "LOST: lease %x exists: %v", id, exists)
	}
	members, err := c.MemberList(ctx)
	must(err)
	demand(len(members.Members) <= l.round.size+1, "too many learners: %v", members.Members)
	for id, want := range l.learners {
		exists := slices.ContainsFunc(members.Members, func(m *pb.Member) bool { return m.ID == id })
		demand(exists == want, "LOST: learner %x exists: %v", id, exists)
	}
	users, err := c.UserList(ctx)
	must(err)
	for _, name := range l.users {
		demand(slices.Contains(users.Users, name), "LOST: the user %s", name)
	}
	if l.round.auth && len(l.users) > 0 {
		_, err = c.Authenticate(ctx, l.users[len(l.users)-1], password)
		demand(err == nil, "the newest user cannot log in: %v", err)
	}
}

// judgeKeys compares each key with its last acknowledged change.
func (l *killedLoad) judgeKeys(ctx context.Context, c *clientv3.Client) {
	response, err := c.Get(ctx, "k/", clientv3.WithPrefix())
	must(err)
	stored, last := map[string]*mvccpb.KeyValue{}, map[string]written{}
	for _, kv := range response.Kvs {
		stored[string(kv.Key)] = kv
	}
	for _, change := range l.acked {
		last[change.key] = change
	}
	for key, change := range last {
		kv := stored[key]
		isSame := kv == nil && change.deleted || change.is(kv)
		isLater := l.unsure[key] && (kv == nil || kv.ModRevision > change.revision)
		demand(isSame || isLater, "LOST: %s of revision %d is at revision %d", key, change.revision, kv.GetModRevision())
	}
}

// judgeHistory looks for each acknowledged change that is not compacted, at its revision.
func (l *killedLoad) judgeHistory(ctx context.Context, c *clientv3.Client) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, history := max(l.compacting, 0)+1, map[int64][]*clientv3.Event{}
	for response := range c.Watch(ctx, "k/", clientv3.WithPrefix(), clientv3.WithRev(first)) {
		must(response.Err())
		for _, event := range response.Events {
			history[event.Kv.ModRevision] = append(history[event.Kv.ModRevision], event)
		}
		if history[l.highest] != nil {
			break
		}
	}
	for _, change := range l.acked {
		found := slices.ContainsFunc(history[change.revision], func(event *clientv3.Event) bool {
			return change.deleted == (event.Type == mvccpb.DELETE) && change.is(event.Kv)
		})
		demand(found || change.revision < first, "LOST: %s of revision %d", change.key, change.revision)
	}
}

func (w written) is(kv *mvccpb.KeyValue) bool {
	return kv != nil && string(kv.Key) == w.key && string(kv.Value) == w.value && kv.ModRevision == w.revision
}
