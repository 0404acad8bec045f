package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Sends random requests (requests.go) through the etcd and Ringbolt members of one cluster, in
// rounds. After each round all members must hold the same state (states.go). The seed fixes each
// worker's choices but not the order between workers, so a journal keeps the last round's calls.

const (
	// callTimeout is short, because a change of leader drops proposals without notice.
	callTimeout = 3 * time.Second
	// keptLeaseID must outlive the run, and expiringLeaseID must expire in each round.
	keptLeaseID     = 1000
	expiringLeaseID = 1001
	// coveredRequestsMin is the length from which a run must succeed with each kind of request.
	coveredRequestsMin = 50_000
)

// differential is one run. The first fields are its options.
type differential struct {
	ringbolts, requests, roundRequests, workers int
	release, spareURLs, without                 string

	observed
	members []*mixedMember
	voters  []*pb.Member
	// noted is the file for the journal after a failure, and for the count of each outcome else.
	noted string

	failure sync.Once

	mutex sync.Mutex
	// tokens has each user's last two tokens, the newest first.
	tokens   map[string][2]string
	outcomes map[callOutcome]int
	journal  []journalEntry
}

type journalEntry struct {
	callOutcome
	ended        time.Time
	member, user string
	request      proto.Message
	revision     int64
}

func (d *differential) defineFlags(flags *flag.FlagSet) {
	flags.IntVar(&d.ringbolts, "ringbolts", 1, "differential: the first N members are Ringbolt")
	flags.IntVar(&d.requests, "requests", 10_000, "differential: through each kind of member")
	flags.IntVar(&d.roundRequests, "round", 2500, "differential: of these between comparisons")
	flags.IntVar(&d.workers, "workers", 12, "differential: for each kind of member")
	flags.StringVar(&d.release, "release", "3.7", "differential: of the etcd members")
	flags.StringVar(&d.spareURLs, "spare", "", "differential: two unused peer URLs, for learners")
	flags.StringVar(&d.without, "without", "", "differential: kinds of request to leave out")
}

// observed is what responses have told, so that later requests can refer to it.
type observed struct {
	newestRevision, objectRevision, newestLease atomic.Int64
	newestLearner                               atomic.Uint64
}

type callOutcome struct{ kind, server, failure string }

type mixedMember struct {
	name string
	// server is "etcd" or "Ringbolt".
	server     string
	id         uint64
	connection *grpc.ClientConn
}

// anyResponse decodes the header of any response, and keeps the rest as unknown fields.
type anyResponse = pb.AuthEnableResponse

func (m *mixedMember) call(token, method string, request, response proto.Message) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	return m.connection.Invoke(ctx, "/etcdserverpb."+method, request, response)
}

// connect dials each member once, so every call fails after a member has ended.
func (d *differential) connect(endpoints []string) {
	d.tokens, d.outcomes = map[string][2]string{}, map[callOutcome]int{}
	for index, endpoint := range endpoints {
		_, address, _ := strings.Cut(endpoint, "://")
		m := &mixedMember{name: fmt.Sprint("m", index+1), server: "etcd"}
		if m.connection = new(traffic).connect(address); index < d.ringbolts {
			m.server = "Ringbolt"
		}
		d.members = append(d.members, m)
	}
	for _, m := range d.members {
		var list pb.MemberListResponse
		d.insist(m, "Cluster/MemberList", &pb.MemberListRequest{}, &list)
		m.id = list.Header.MemberId
		index := slices.IndexFunc(list.Members, func(row *pb.Member) bool { return row.ID == m.id })
		d.voters = append(d.voters, list.Members[index])
	}
}

// run leaves the cluster without alarms, learners and authentication.
func (d *differential) run(endpoints []string, noted string, seed int64) int {
	d.noted = noted
	d.connect(endpoints)
	first, random := d.members[0], rand.New(rand.NewSource(seed))
	kept := &pb.LeaseGrantRequest{ID: keptLeaseID, TTL: 7200}
	d.insist(first, "Lease/LeaseGrant", kept, &anyResponse{}, "exists")
	for round := 0; round*d.roundRequests < d.requests; round++ {
		d.journal = nil
		leader := d.members[round%len(d.members)]
		d.prepareRound(leader, round%4 != 3)
		d.regrant(d.newGenerator(random))
		d.sendRound(random, round%2 == 1)
		d.demandEqual(d.alarmsOf)
		d.disarm()
		d.awaitExpiry()
		d.demandEqualStates()
	}
	d.insist(first, "Auth/AuthDisable", &pb.AuthDisableRequest{}, &anyResponse{})
	d.removeLearners(first)
	// etcd refuses this while it counts any voter as inactive.
	for _, m := range d.members {
		add := &pb.MemberAddRequest{PeerURLs: strings.Split(d.spareURLs, ","), IsLearner: true}
		d.insist(m, "Cluster/MemberAdd", add, &anyResponse{}, "exists")
		d.removeLearners(m)
	}
	d.report()
	return 0
}

func (d *differential) removeLearners(m *mixedMember) {
	var list pb.MemberListResponse
	d.insist(m, "Cluster/MemberList", &pb.MemberListRequest{Linearizable: true}, &list)
	for _, row := range list.Members {
		if row.IsLearner {
			remove := &pb.MemberRemoveRequest{ID: row.ID}
			d.insist(m, "Cluster/MemberRemove", remove, &anyResponse{}, "not found")
		}
	}
}

// prepareRound restores root, whom requests may delete while authentication is off.
func (d *differential) prepareRound(leader *mixedMember, withAuth bool) {
	d.makeLeader(leader)
	do := func(method string, request proto.Message, tolerated ...string) {
		d.insist(leader, method, request, &anyResponse{}, tolerated...)
	}
	do("Auth/UserAdd", &pb.AuthUserAddRequest{Name: rootName, Password: rootPassword}, "exists")
	do("Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: rootName, Role: rootName})
	if withAuth {
		do("Auth/AuthEnable", &pb.AuthEnableRequest{})
	} else {
		do("Auth/AuthDisable", &pb.AuthDisableRequest{})
	}
	do("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: expiringLeaseID, TTL: 1}, "exists")
	// With a key, the revocation needs a permission. Requests rarely delete this one.
	do("KV/Put", &pb.PutRequest{Key: []byte("0"), Lease: expiringLeaseID}, "not found")
}

// regrant gives a user a new role, whose grants replace or add to each other.
func (d *differential) regrant(g *generator) {
	const role = "regranted"
	do := func(method string, request proto.Message) {
		d.insist(pick(g, d.members...), method, request, &anyResponse{}, "not found", "exists")
	}
	do("Auth/RoleDelete", &pb.AuthRoleDeleteRequest{Role: role})
	do("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: role})
	for range 8 {
		do("Auth/RoleGrantPermission", g.grantOfOneKey(role))
	}
	do("Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: pick(g, userNames...), Role: role})
}

func (d *differential) newGenerator(random *rand.Rand) *generator {
	return &generator{
		Rand: rand.New(rand.NewSource(random.Int63())), observed: &d.observed,
		voters: d.voters, spareURLs: strings.Split(d.spareURLs, ","), release: d.release,
	}
}

// sendRound sends as many requests through each kind of member.
func (d *differential) sendRound(random *rand.Rand, movesLeader bool) {
	var workers sync.WaitGroup
	for _, group := range [][]*mixedMember{d.members[:d.ringbolts], d.members[d.ringbolts:]} {
		var sent atomic.Int64
		for range d.workers * min(len(group), 1) {
			w := &requestWorker{run: d, group: group, generator: d.newGenerator(random)}
			workers.Go(func() {
				for sent.Add(1) <= int64(d.roundRequests) {
					w.step()
				}
			})
		}
	}
	if movesLeader {
		time.Sleep(time.Duration(random.Intn(500)) * time.Millisecond)
		d.makeLeader(d.members[random.Intn(len(d.members))])
	}
	workers.Wait()
}

// requestWorker sends one request after another through members of one kind.
type requestWorker struct {
	*generator
	run   *differential
	group []*mixedMember
	// disarmIn counts the requests until the worker clears the alarms.
	disarmIn int
}

func (w *requestWorker) step() {
	d, m := w.run, pick(w.generator, w.group...)
	kind := w.kindFor(m)
	user, token := w.caller(kind.sender)
	request := w.request(kind)
	for breaksEtcd(request) || m.server == "etcd" && isHazard(request, user, d.release) {
		user, token = w.caller(kind.sender)
		request = w.request(kind)
	}
	method, _, _ := strings.Cut(kind.name, " ")
	var response anyResponse
	err := m.call(token, method, request, &response)
	outcome := callOutcome{kind.name, m.server, status.Convert(err).Message()}
	revision := response.Header.GetRevision()
	d.record(journalEntry{outcome, time.Now(), m.name, user, request, revision})
	d.demand(err != nil || kind.sender != byRingbolt, "%s has accepted %s", m.name, kind.name)
	d.demandConnected(m, err)
	if err == nil {
		w.observe(kind, request, &response)
	} else if user != "" && needsLogin(err) && (user == rootName || w.oneIn(2)) {
		d.login(m, user, w.password(user))
	}
	if w.disarmIn--; w.disarmIn == 0 {
		d.disarm()
	}
}

func (w *requestWorker) kindFor(m *mixedMember) *requestKind {
	for {
		kind := w.kind()
		isLeftOut := slices.Contains(strings.Split(w.run.without, ","), kind.name)
		if !isLeftOut && (kind.sender != byRingbolt || m.server == "Ringbolt") {
			return kind
		}
	}
}

// caller returns a token from any member. Its user may have been deleted or changed since.
func (w *requestWorker) caller(sender sender) (user, token string) {
	switch {
	case w.oneIn(40):
		return "", pick(w.generator, "", "", "garbage", "garbage.1")
	case w.oneIn(2) || sender != byAnyone && !w.oneIn(4):
		user = rootName
	default:
		user = pick(w.generator, userNames...)
	}
	tokens := w.run.tokensOf(user)
	if w.oneIn(20) {
		return user, tokens[1]
	}
	return user, tokens[0]
}

func (w *requestWorker) observe(kind *requestKind, request proto.Message, response *anyResponse) {
	revision, body := response.Header.GetRevision(), response.ProtoReflect().GetUnknown()
	w.newestRevision.Store(max(revision, w.newestRevision.Load()))
	switch kind.name {
	case "KV/Txn update":
		var txn pb.TxnResponse
		must(proto.Unmarshal(body, &txn))
		for _, found := range txn.Responses[0].GetResponseRange().GetKvs() {
			revision = found.ModRevision
		}
		w.objectRevision.Store(revision)
	case "Lease/LeaseGrant":
		var granted pb.LeaseGrantResponse
		must(proto.Unmarshal(body, &granted))
		if request.(*pb.LeaseGrantRequest).ID == 0 {
			w.newestLease.Store(granted.ID)
		}
	case "Cluster/MemberAdd":
		var added pb.MemberAddResponse
		must(proto.Unmarshal(body, &added))
		w.newestLearner.Store(added.Member.ID)
	case "Maintenance/Alarm":
		w.disarmIn = 1 + w.Intn(8)
	}
}

func (d *differential) record(entry journalEntry) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.outcomes[entry.callOutcome]++
	d.journal = append(d.journal, entry)
}

// demand ends the run unless ok, and writes the journal. Other workers' calls end first, because
// the one that stopped a member is among them.
func (d *differential) demand(ok bool, format string, args ...any) {
	if ok {
		return
	}
	d.failure.Do(func() {
		fmt.Printf(format+"\n", args...)
		time.Sleep(callTimeout)
		d.mutex.Lock()
		var text []byte
		for _, e := range d.journal {
			text = fmt.Appendf(text, "%s %s as %q %s {%.2000v}: revision %d %.200s\n",
				e.ended.UTC().Format("15:04:05.000"), e.member, e.user, e.kind, e.request,
				e.revision, e.failure)
		}
		if len(text) > 0 {
			must(os.WriteFile(d.noted, text, 0o644))
			fmt.Println("the calls of the last round are in", d.noted)
		}
		os.Exit(1)
	})
}

func (d *differential) tokensOf(user string) [2]string {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.tokens[user]
}

// login keeps the user's token. While authentication is off, the user then sends none.
func (d *differential) login(m *mixedMember, user, password string) {
	var response pb.AuthenticateResponse
	request := &pb.AuthenticateRequest{Name: user, Password: password}
	err := m.call("", "Auth/Authenticate", request, &response)
	if err == nil || mentions(err, "not enabled") {
		d.mutex.Lock()
		defer d.mutex.Unlock()
		d.tokens[user] = [2]string{response.Token, d.tokens[user][0]}
	}
}

func mentions(err error, texts ...string) bool {
	isIn := func(text string) bool { return strings.Contains(err.Error(), text) }
	return err != nil && slices.ContainsFunc(texts, isIn)
}

func needsLogin(err error) bool {
	return mentions(err, "invalid auth token", "user name is empty", "auth store is old")
}

func (d *differential) demandConnected(m *mixedMember, err error) {
	d.demand(!mentions(err, "the connection was closed"), "%s has ended: %v", m.name, err)
}

// insist repeats a call as root until it succeeds, or fails with one of the tolerated texts.
func (d *differential) insist(
	m *mixedMember, method string, request, response proto.Message, tolerated ...string,
) {
	for until := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		err := m.call(d.tokensOf(rootName)[0], method, request, response)
		if err == nil || mentions(err, tolerated...) {
			return
		}
		d.demandConnected(m, err)
		d.demand(time.Now().Before(until), "%s fails on %s: %v", method, m.name, err)
		if needsLogin(err) {
			d.login(m, rootName, rootPassword)
		}
	}
}

func (d *differential) makeLeader(target *mixedMember) {
	for until := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		var seen pb.StatusResponse
		d.insist(target, "Maintenance/Status", &pb.StatusRequest{}, &seen)
		if seen.Leader == target.id {
			return
		}
		d.demand(time.Now().Before(until), "%s does not become the leader", target.name)
		for _, m := range d.members {
			if m.id == seen.Leader {
				move := &pb.MoveLeaderRequest{TargetID: target.id}
				d.insist(m, "Maintenance/MoveLeader", move, &anyResponse{}, "not leader")
			}
		}
	}
}

func (d *differential) disarm() {
	var raised pb.AlarmResponse
	d.insist(d.members[0], "Maintenance/Alarm", &pb.AlarmRequest{}, &raised)
	for _, alarm := range raised.Alarms {
		clear := &pb.AlarmRequest{
			Action: pb.AlarmRequest_DEACTIVATE, MemberID: alarm.MemberID, Alarm: alarm.Alarm,
		}
		d.insist(d.members[alarm.MemberID%uint64(len(d.members))], "Maintenance/Alarm", clear,
			&anyResponse{})
	}
}

// awaitExpiry demands that the leader revokes the lease that is due, and not the other one.
func (d *differential) awaitExpiry() {
	for until := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		ids := d.leaseIDsOf(d.members[0])
		d.demand(slices.Contains(ids, keptLeaseID), "a lease has ended early")
		if !slices.Contains(ids, expiringLeaseID) {
			return
		}
		d.demand(time.Now().Before(until), "a lease does not expire")
	}
}

// report writes the count of every outcome. A kind of request that never succeeds
// proves nothing, so that fails the run.
func (d *differential) report() {
	var lines []string
	sent, succeeded := map[string]int{}, map[string]int{}
	for outcome, count := range d.outcomes {
		lines = append(lines, fmt.Sprintf("%s, %s: %d %.200q\n",
			outcome.kind, outcome.server, count, outcome.failure))
		if sent[outcome.server] += count; outcome.failure == "" {
			succeeded[outcome.server] += count
		}
	}
	slices.Sort(lines)
	must(os.WriteFile(d.noted, []byte(strings.Join(lines, "")), 0o644))
	for _, server := range slices.Sorted(maps.Keys(sent)) {
		fmt.Printf("through %s: %d requests, %d succeeded\n",
			server, sent[server], succeeded[server])
		for _, kind := range requestKinds {
			mayFail := kind.sender == byRingbolt || kind.weight < 10 ||
				d.requests < coveredRequestsMin || d.without != ""
			d.demand(mayFail || d.outcomes[callOutcome{kind.name, server, ""}] > 0,
				"no %s has succeeded through %s", kind.name, server)
		}
	}
}
