package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The killed run: etcd is killed with -9 under load (killedload.go). Then etcd starts on a copy of
// the directories and the server on the originals, both with etcd's command line. The server must
// have every acknowledged write, and the same hash and ids as that etcd.

// scenario is one way to set up and kill etcd.
type scenario struct {
	name       string
	size       int
	snapshots  bool // a snapshot every 50 entries
	walDir     bool
	auth       bool
	membership bool // the last of three members joins later, and a learner comes and goes
	staggered  bool // one member falls behind, and the last is left without a quorum
	large      bool // the log grows beyond one segment
}

var scenarios = []scenario{
	{name: "one, auth", size: 1, auth: true},
	{name: "three in turn, --wal-dir", size: 3, staggered: true, walDir: true},
	{name: "one, snapshots, membership", size: 1, snapshots: true, membership: true},
	{name: "three, snapshots, membership", size: 3, snapshots: true, membership: true},
	{name: "one, two segments, --wal-dir", size: 1, large: true, walDir: true},
	{name: "three, auth", size: 3, auth: true},
}

type killedRound struct {
	scenario
	*cluster
	port int
	load *killedLoad
	// replayed and pending count the entries that only the logs had: committed ones and the others.
	replayed, pending int
}

// identity is what conversion must not change: the ids, and the voters with their attributes.
type identity struct {
	cluster, member uint64
	voters          string
}

// runKilled takes turns with the etcd binaries, so that each meets every scenario.
func runKilled(template *Server, etcds []string, rounds int, seed int64) (code int) {
	fmt.Printf("killed run: %d rounds, seed %d\n", rounds, seed)
	defer func() {
		if reason := recover(); reason != nil {
			fmt.Println("FAILED:", reason)
			code = 1
		}
	}()
	ours, err := filepath.Abs(template.Binary)
	must(err)
	replayed, pending := 0, 0
	for number := range rounds {
		r := &killedRound{scenario: scenarios[number%len(scenarios)], cluster: &cluster{}, port: template.Port}
		etcd, directory := etcds[number/2%len(etcds)], filepath.Join(template.Dir, fmt.Sprint(number))
		fmt.Printf("%2d  %-30s", number+1, r.name)
		r.run(etcd, ours, directory, rand.New(rand.NewSource(seed+int64(number))))
		must(os.RemoveAll(directory))
		replayed, pending = replayed+r.replayed, pending+r.pending
	}
	// A single kill can come just after etcd has committed its database.
	demand(rounds < 20 || replayed > 0 && pending > 0, "%d replayed and %d pending entries prove nothing", replayed, pending)
	return 0
}

func (r *killedRound) run(etcd, ours, directory string, random *rand.Rand) {
	defer r.close()
	original, duplicate := filepath.Join(directory, "original"), filepath.Join(directory, "copy")
	r.found(etcd, original)
	status, err := r.members[0].client.Status(context.Background(), r.members[0].Endpoint())
	must(err)
	fmt.Printf("  etcd %-7s", status.Version)
	identities := r.identities()
	r.load = startKilledLoad(r, random)
	r.killUnderLoad(random)
	must(exec.Command("cp", "-a", "--sparse=always", original, duplicate).Run())

	r.startAll(etcd, duplicate)
	want := r.hashes()[0]
	r.killAll()

	r.startAll(ours, original)
	after := r.identities()
	demand(slices.Equal(identities, after), "the ids were %v and are %v", identities, after)
	for index, hash := range r.hashes() {
		demand(hash == want, "m%d has the hash %d at revision %d, etcd %d", index, hash, r.load.highest, want)
	}
	for _, m := range r.members {
		r.load.judge(m.client)
		r.replayed += loggedNumber(m, "replayed-entries")
		r.pending += loggedNumber(m, "pending-entries")
	}
	r.demandHealthy()
	fmt.Printf("  %4d acknowledged, %4d replayed, %3d pending\n", len(r.load.acked), r.replayed, r.pending)
}

// loggedNumber reads a field of the line with which the server reports the conversion.
func loggedNumber(m *member, field string) (number int) {
	log, err := os.ReadFile(filepath.Join(m.Dir, "log"))
	must(err)
	_, rest, _ := strings.Cut(string(log), `"`+field+`":`)
	_, err = fmt.Sscanf(rest, "%d", &number)
	demand(err == nil, "m%d has not logged %s", m.index, field)
	return number
}

// found starts a new cluster of etcd.
func (r *killedRound) found(etcd, root string) {
	founders := r.size
	if r.membership && r.size > 1 {
		founders--
	}
	for range founders {
		r.addMember()
	}
	r.startAll(etcd, root)
	first := r.members[0].client
	if founders < r.size {
		// After these writes the log is compacted, so that the new member gets a snapshot.
		for range 60 {
			r.awaitWrites(r.members[:1])
		}
		m := r.addMember()
		added, err := first.MemberAddAsLearner(context.Background(), []string{r.peerURL(m.index)})
		must(err)
		r.start(m, etcd, root)
		r.eventually("the promotion", func(ctx context.Context) error {
			_, err := first.MemberPromote(ctx, added.Member.ID)
			return except(err, rpctypes.ErrMemberNotLearner)
		})
		r.awaitWrites(r.members)
	}
	if r.auth {
		enableAuth(first)
		r.logIn()
	}
}

// logIn gives each member a new client, because etcd 3.4 refuses a login that has an old token.
func (r *killedRound) logIn() {
	for _, m := range r.members {
		must(m.client.Close())
		anonymous := m.Client()
		r.eventually("a login", func(ctx context.Context) error {
			_, err := anonymous.Authenticate(ctx, "root", password)
			return err
		})
		must(anonymous.Close())
		m.client = m.ClientAs("root", password)
	}
}

func (r *killedRound) addMember() *member {
	m := &member{Server: &Server{Port: r.port + len(r.members)}, index: len(r.members)}
	m.client = m.Client()
	r.members = append(r.members, m)
	return m
}

// peerURL is on one of the four ports after the three client ports. The last is never opened.
func (r *killedRound) peerURL(index int) string {
	return fmt.Sprintf("http://127.0.0.1:%d", r.port+3+index)
}

// start runs a member in its directory below root. The command line is the same for each binary.
func (r *killedRound) start(m *member, binary, root string) {
	m.Binary, m.Dir = binary, filepath.Join(root, fmt.Sprint("m", m.index))
	must(os.MkdirAll(m.Dir, 0o700))
	var initial []string
	for index := range r.members {
		initial = append(initial, fmt.Sprintf("m%d=%s", index, r.peerURL(index)))
	}
	args := []string{
		fmt.Sprint("--name=m", m.index), "--data-dir=data",
		"--listen-client-urls=" + m.Endpoint(), "--advertise-client-urls=" + m.Endpoint(),
		"--listen-peer-urls=" + r.peerURL(m.index), "--initial-advertise-peer-urls=" + r.peerURL(m.index),
		"--initial-cluster=" + strings.Join(initial, ","), "--strict-reconfig-check=false",
		"--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4",
	}
	if r.membership && m.index == 2 {
		args = append(args, "--initial-cluster-state=existing")
	}
	if r.snapshots {
		args = append(args, "--snapshot-count=50")
	}
	if r.walDir {
		args = append(args, "--wal-dir=elsewhere")
	}
	m.spawn(args)
}

// startAll returns when every member has applied what the cluster has committed.
func (r *killedRound) startAll(binary, root string) {
	for _, m := range r.members {
		r.start(m, binary, root)
	}
	if r.auth && r.load != nil {
		r.logIn()
	}
	for _, m := range r.members {
		r.eventually(fmt.Sprint("a read through m", m.index), func(ctx context.Context) error {
			_, err := m.client.Get(ctx, "probe")
			return err
		})
	}
}

func (r *killedRound) killUnderLoad(random *rand.Rand) {
	defer r.load.stop()
	count := 200 + random.Intn(300)
	if r.large {
		count += largeWrites
	}
	r.load.awaitMore(count)
	if r.staggered {
		order := random.Perm(r.size)
		r.members[order[0]].KillAlive()
		r.load.awaitMore(100)
		r.members[order[1]].KillAlive()
		time.Sleep(time.Duration(random.Intn(100)) * time.Millisecond)
	}
	r.demandRunning()
	r.killAll()
}

func (r *killedRound) killAll() {
	for _, m := range r.members {
		if m.cmd != nil {
			_ = m.cmd.Process.Signal(syscall.SIGKILL)
		}
	}
	for _, m := range r.members {
		m.Kill()
	}
}

func (r *killedRound) close() {
	r.killAll()
	for _, m := range r.members {
		_ = m.client.Close()
	}
}

func (r *killedRound) identities() (all []identity) {
	for _, m := range r.members {
		r.eventually("the member list", func(ctx context.Context) error {
			list, err := m.client.MemberList(ctx)
			if err != nil {
				return err
			}
			var voters []string
			for _, other := range list.Members {
				if !other.IsLearner && len(other.ClientURLs) == 0 {
					return fmt.Errorf("%x has not published its URLs", other.ID)
				} else if !other.IsLearner {
					voters = append(voters, fmt.Sprint(other.ID, other.Name, other.PeerURLs, other.ClientURLs))
				}
			}
			slices.Sort(voters)
			all = append(all, identity{list.Header.ClusterId, list.Header.MemberId, fmt.Sprint(voters)})
			return nil
		})
	}
	return all
}

// hashes returns each member's HashKV at the highest acknowledged revision. A compaction that was
// not acknowledged may or may not have been committed, so it is repeated.
func (r *killedRound) hashes() (all []uint32) {
	hash := func(m *member) (response *clientv3.HashKVResponse) {
		r.eventually("HashKV", func(ctx context.Context) (err error) {
			if _, err = m.client.Get(ctx, "probe"); err == nil {
				response, err = m.client.HashKV(ctx, m.Endpoint(), r.load.highest)
			}
			return err
		})
		return response
	}
	compacted := hash(r.members[0]).CompactRevision
	demand(compacted >= r.load.compacted, "LOST: the compaction at %d; it is at %d", r.load.compacted, compacted)
	if compacted < r.load.compacting {
		r.eventually("the compaction", func(ctx context.Context) error {
			_, err := r.members[0].client.Compact(ctx, r.load.compacting)
			return except(err, rpctypes.ErrCompacted)
		})
	}
	for _, m := range r.members {
		all = append(all, hash(m).Hash)
	}
	return all
}

// demandHealthy makes new writes and a membership change. Members raise CORRUPT when their rolling
// hashes differ, so those are compared here too.
func (r *killedRound) demandHealthy() {
	r.awaitWrites(r.members)
	first := r.members[0].client
	r.eventually("a membership change", func(ctx context.Context) error {
		list, err := first.MemberList(ctx)
		if err != nil {
			return err
		}
		for _, other := range list.Members {
			if other.IsLearner {
				_, err = first.MemberRemove(ctx, other.ID)
				return err
			}
		}
		_, err = first.MemberAddAsLearner(ctx, []string{r.peerURL(3)})
		return err
	})
	r.eventually("equal rolling hashes", func(ctx context.Context) error {
		hashes := map[uint32]bool{}
		for _, m := range r.members {
			hash, err := rollingHash(ctx, m.client)
			if err != nil {
				return err
			}
			hashes[hash] = true
		}
		if len(hashes) > 1 {
			return fmt.Errorf("the members have %v", hashes)
		}
		return nil
	})
	r.awaitWrites(r.members)
	alarms, err := first.AlarmList(context.Background())
	must(err)
	demand(len(alarms.Alarms) == 0, "alarms: %v", alarms.Alarms)
}

func rollingHash(ctx context.Context, c *clientv3.Client) (uint32, error) {
	response, err := clientv3.RetryMaintenanceClient(c, c.ActiveConnection()).Hash(ctx, &pb.HashRequest{})
	return response.GetHash(), err
}

// except hides the error that a repeated call gets when an earlier attempt has succeeded.
func except(err, repeated error) error {
	if errors.Is(err, repeated) {
		return nil
	}
	return err
}
