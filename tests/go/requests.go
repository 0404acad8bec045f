package main

import (
	"encoding/base64"
	"fmt"
	"math"
	"math/rand"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Random requests for differential.go. Keys, leases, users and roles come from small sets, so that
// requests collide. Any field may be odd or invalid.

const (
	rootName     = "root"
	rootPassword = "secret"
	invalidName  = "\xff"
	// nameBytesMax is the longest key of etcd's database, which holds users and roles by name.
	nameBytesMax = 32 << 10
	// requestBytesMax is the default of --max-request-bytes.
	requestBytesMax = 3 << 19
	leaseTTLMax     = 9_000_000_000
	// secondHash is the bcrypt hash of the password "second".
	secondHash = "$2a$04$abcdefghijklmnopqrstuu0m4FNu/b0Ul0dVXpD5yXn5kdSneXCgS"
)

var (
	userNames = []string{"alice", "bob", "carol", "dave"}
	roleNames = []string{"reader", "writer", "owner"}
	passwords = []string{"first", "second", ""}
)

// requestKind makes the requests of one method.
type requestKind struct {
	// name is the method, and after a space what sets these requests apart.
	name string
	// weight is the relative frequency.
	weight int
	sender sender
	build  func(*generator) proto.Message
}

type sender int

const (
	// byAnyone is root, another user, or a caller with a stale token or none.
	byAnyone sender = iota
	// byAdmin is like byAnyone, but more often root.
	byAdmin
	// byRingbolt marks requests that would stop etcd, or its cluster's upgrade. They go through
	// Ringbolt members only, and must fail.
	byRingbolt
)

var requestKinds = []requestKind{
	{"KV/Put", 2000, byAnyone, func(g *generator) proto.Message { return g.put() }},
	{"KV/Put large", 2, byAnyone, (*generator).largePut},
	{"KV/DeleteRange", 350, byAnyone, func(g *generator) proto.Message { return g.delete() }},
	{"KV/Range", 300, byAnyone, func(g *generator) proto.Message { return g.get() }},
	{"KV/Txn", 3500, byAnyone, func(g *generator) proto.Message { return g.txn(3) }},
	{"KV/Txn deep", 10, byAnyone, (*generator).deepTxn},
	{"KV/Txn update", 400, byAnyone, (*generator).update},
	{"KV/Compact", 15, byAdmin, func(g *generator) proto.Message {
		return &pb.CompactionRequest{Revision: g.revision(), Physical: g.oneIn(4)}
	}},
	{"Lease/LeaseGrant", 500, byAnyone, (*generator).grant},
	{"Lease/LeaseRevoke", 150, byAnyone, func(g *generator) proto.Message {
		return &pb.LeaseRevokeRequest{ID: g.lease()}
	}},
	{"Lease/LeaseKeepAlive", 100, byAnyone, func(g *generator) proto.Message {
		return &pb.LeaseKeepAliveRequest{ID: g.lease()}
	}},
	{"Lease/LeaseTimeToLive", 150, byAnyone, func(g *generator) proto.Message {
		return &pb.LeaseTimeToLiveRequest{ID: g.lease(), Keys: g.oneIn(2)}
	}},
	{"Lease/LeaseLeases", 20, byAnyone, always(&pb.LeaseLeasesRequest{})},
	{"Auth/AuthEnable", 20, byAdmin, always(&pb.AuthEnableRequest{})},
	{"Auth/AuthDisable", 4, byAdmin, always(&pb.AuthDisableRequest{})},
	{"Auth/AuthStatus", 20, byAnyone, always(&pb.AuthStatusRequest{})},
	{"Auth/Authenticate", 60, byAnyone, func(g *generator) proto.Message {
		name := g.user()
		return withName(&pb.AuthenticateRequest{Password: g.password(name)}, 1, name)
	}},
	{"Auth/UserAdd", 60, byAdmin, (*generator).addUser},
	{"Auth/UserDelete", 12, byAdmin, func(g *generator) proto.Message {
		return withName(&pb.AuthUserDeleteRequest{}, 1, g.user())
	}},
	{"Auth/UserChangePassword", 20, byAdmin, (*generator).changePassword},
	{"Auth/UserGrantRole", 100, byAdmin, func(g *generator) proto.Message {
		return withName(withName(&pb.AuthUserGrantRoleRequest{}, 1, g.user()), 2, g.role())
	}},
	{"Auth/UserRevokeRole", 30, byAdmin, func(g *generator) proto.Message {
		return withName(withName(&pb.AuthUserRevokeRoleRequest{}, 1, g.user()), 2, g.role())
	}},
	{"Auth/UserGet", 30, byAnyone, func(g *generator) proto.Message {
		return withName(&pb.AuthUserGetRequest{}, 1, g.user())
	}},
	{"Auth/UserList", 15, byAnyone, always(&pb.AuthUserListRequest{})},
	{"Auth/RoleAdd", 50, byAdmin, func(g *generator) proto.Message {
		return withName(&pb.AuthRoleAddRequest{}, 1, g.role())
	}},
	{"Auth/RoleDelete", 10, byAdmin, func(g *generator) proto.Message {
		return withName(&pb.AuthRoleDeleteRequest{}, 1, g.role())
	}},
	{"Auth/RoleGrantPermission", 200, byAdmin, (*generator).grantPermission},
	{"Auth/RoleRevokePermission", 100, byAdmin, func(g *generator) proto.Message {
		key, end := g.permittedRange()
		request := &pb.AuthRoleRevokePermissionRequest{Key: key, RangeEnd: end}
		return withName(request, 1, g.role())
	}},
	{"Auth/RoleGet", 30, byAnyone, func(g *generator) proto.Message {
		return withName(&pb.AuthRoleGetRequest{}, 1, g.role())
	}},
	{"Auth/RoleList", 15, byAnyone, always(&pb.AuthRoleListRequest{})},
	{"Maintenance/Alarm", 20, byAdmin, (*generator).alarm},
	{"Cluster/MemberList", 15, byAnyone, func(g *generator) proto.Message {
		return &pb.MemberListRequest{Linearizable: g.oneIn(2)}
	}},
	{"Cluster/MemberAdd", 10, byAdmin, func(g *generator) proto.Message {
		return &pb.MemberAddRequest{PeerURLs: g.peerURLs(), IsLearner: true}
	}},
	{"Cluster/MemberUpdate", 10, byAdmin, (*generator).updateMember},
	{"Cluster/MemberRemove", 10, byAdmin, func(g *generator) proto.Message {
		return &pb.MemberRemoveRequest{ID: g.absentMember()}
	}},
	{"Cluster/MemberPromote", 4, byAdmin, func(g *generator) proto.Message {
		// No learner runs, so none can be promoted.
		return &pb.MemberPromoteRequest{ID: pick(g, g.absentMember(), pick(g, g.voters...).ID)}
	}},
	{"Auth/UserAdd long name", 3, byRingbolt, func(g *generator) proto.Message {
		return &pb.AuthUserAddRequest{Name: strings.Repeat("u", nameBytesMax+1)}
	}},
	{"Auth/RoleAdd long name", 3, byRingbolt, func(g *generator) proto.Message {
		return &pb.AuthRoleAddRequest{Name: strings.Repeat("r", nameBytesMax+1)}
	}},
	{"Maintenance/Alarm unknown", 5, byRingbolt, func(g *generator) proto.Message {
		unknown := pick[pb.AlarmType](g, 3, -1)
		return &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: unknown}
	}},
	{"Maintenance/Downgrade", 3, byRingbolt, func(g *generator) proto.Message {
		version := pick(g, "3.5", "3.6")
		return &pb.DowngradeRequest{Action: pb.DowngradeRequest_ENABLE, Version: version}
	}},
}

func always(request proto.Message) func(*generator) proto.Message {
	return func(*generator) proto.Message { return proto.Clone(request) }
}

// generator is the source of one worker's requests.
type generator struct {
	*rand.Rand
	*observed
	voters []*pb.Member
	// spareURLs are peer URLs on which nothing listens.
	spareURLs []string
	release   string
}

func (g *generator) oneIn(n int) bool { return g.Intn(n) == 0 }

func pick[T any](g *generator, choices ...T) T { return choices[g.Intn(len(choices))] }

func (g *generator) kind() *requestKind {
	total := 0
	for _, kind := range requestKinds {
		total += kind.weight
	}
	for index, left := 0, g.Intn(total); ; index++ {
		if left -= requestKinds[index].weight; left < 0 {
			return &requestKinds[index]
		}
	}
}

// request builds one, and sometimes adds a field that no server knows.
func (g *generator) request(kind *requestKind) proto.Message {
	request := kind.build(g)
	if g.oneIn(50) {
		appendField(request, pick[protowire.Number](g, 99, 100, 2000), "unknown")
	}
	return request
}

func appendField(message proto.Message, number protowire.Number, value string) {
	fields := protowire.AppendTag(message.ProtoReflect().GetUnknown(), number, protowire.BytesType)
	message.ProtoReflect().SetUnknown(protowire.AppendString(fields, value))
}

// withName sets a string field. etcd 3.6 accepts invalid UTF-8, which Go's encoder would refuse.
func withName(message proto.Message, number protowire.Number, name string) proto.Message {
	appendField(message, number, name)
	return message
}

func (g *generator) key() []byte {
	if g.oneIn(60) {
		long := strings.Repeat("k", 300)
		return []byte(pick(g, "", "\x00", "\x00\x00", "\xff", "a", "a/", "a/1\x00", "b0", long))
	}
	return fmt.Appendf(nil, "%c/%d", 'a'+g.Intn(4), g.Intn(8))
}

// span returns a key and a range end: mostly none, else a prefix, all from the key on, or any key.
func (g *generator) span() (key, end []byte) {
	switch key = g.key(); g.Intn(24) {
	case 0:
		return key, []byte{0}
	case 1:
		return key, g.key()
	case 2:
		return key, append(slices.Clone(key), 0)
	case 3:
		return g.prefix()
	}
	return key, nil
}

func (g *generator) prefix() (key, end []byte) {
	letter := byte('a' + g.Intn(4))
	return []byte{letter, '/'}, []byte{letter, '0'}
}

func (g *generator) value() []byte {
	if g.oneIn(30) {
		return []byte(similar(fmt.Sprint(g.Int63())))
	}
	return []byte(pick(g, "", "x", "y", "z", "\x00\xff"))
}

func (g *generator) oddNumber() int64 {
	return pick[int64](g, -1, -2, 0, 1, 2, math.MaxInt64, math.MinInt64)
}

// revision is near the newest one, and may be compacted or in the future.
func (g *generator) revision() int64 {
	if g.oneIn(8) {
		return g.oddNumber()
	}
	return g.newestRevision.Load() + 5 - g.Int63n(pick[int64](g, 10, 100, 2000))
}

func (g *generator) lease() int64 {
	switch g.Intn(12) {
	case 0:
		return g.oddNumber()
	case 1:
		return g.newestLease.Load()
	}
	return 1 + g.Int63n(16)
}

// enum returns one of count values, or rarely a number that has no name.
func (g *generator) enum(count int32) int32 {
	if g.oneIn(60) {
		return pick(g, count, -1, math.MaxInt32)
	}
	return g.Int31n(count)
}

func (g *generator) put() *pb.PutRequest {
	request := &pb.PutRequest{
		Key: g.key(), PrevKv: g.oneIn(4), IgnoreValue: g.oneIn(10), IgnoreLease: g.oneIn(10),
	}
	if !request.IgnoreValue || g.oneIn(20) {
		request.Value = g.value()
	}
	if g.oneIn(4) && (!request.IgnoreLease || g.oneIn(10)) {
		request.Lease = g.lease()
	}
	return request
}

// largePut is just below or above the limit, which counts the entry's header too.
func (g *generator) largePut() proto.Message {
	return &pb.PutRequest{Key: g.key(), Value: make([]byte, requestBytesMax-g.Intn(80))}
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	key, end := g.span()
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.oneIn(3)}
}

func (g *generator) get() *pb.RangeRequest {
	key, end := g.span()
	request := &pb.RangeRequest{
		Key: key, RangeEnd: end,
		Serializable: g.oneIn(4), KeysOnly: g.oneIn(4), CountOnly: g.oneIn(8),
	}
	if g.oneIn(3) {
		request.Limit = g.oddNumber()
		request.SortOrder = pb.RangeRequest_SortOrder(g.enum(3))
		request.SortTarget = pb.RangeRequest_SortTarget(g.enum(5))
	}
	if g.oneIn(4) {
		request.Revision = g.revision()
	}
	if g.oneIn(8) {
		*pick(g, &request.MinModRevision, &request.MaxModRevision,
			&request.MinCreateRevision, &request.MaxCreateRevision) = g.revision()
	}
	return request
}

func (g *generator) compare() *pb.Compare {
	key, end := g.span()
	target := pb.Compare_CompareTarget(g.enum(5))
	compare := &pb.Compare{
		Key: key, RangeEnd: end, Target: target, Result: pb.Compare_CompareResult(g.enum(4)),
	}
	if g.oneIn(10) { // the operand of another target, or none
		target = pb.Compare_CompareTarget(g.Intn(6))
	}
	switch target {
	case pb.Compare_VERSION:
		compare.TargetUnion = &pb.Compare_Version{Version: g.Int63n(5) - 1}
	case pb.Compare_CREATE:
		compare.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: pick(g, 0, g.revision())}
	case pb.Compare_MOD:
		compare.TargetUnion = &pb.Compare_ModRevision{ModRevision: pick(g, 0, g.revision())}
	case pb.Compare_VALUE:
		compare.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		compare.TargetUnion = &pb.Compare_Lease{Lease: pick(g, 0, g.lease())}
	}
	return compare
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	request := &pb.TxnRequest{Success: g.operations(depth), Failure: g.operations(depth)}
	for range g.Intn(3) {
		request.Compare = append(request.Compare, g.compare())
	}
	return request
}

func (g *generator) operations(depth int) (operations []*pb.RequestOp) {
	if g.oneIn(500) { // around the default of --max-txn-ops
		for index := range 126 + g.Intn(4) {
			put := &pb.PutRequest{Key: fmt.Append(nil, "d/many/", index)}
			operations = append(operations, putOperation(put))
		}
		return operations
	}
	for range g.Intn(depth + 2) {
		operation := &pb.RequestOp{}
		switch choice := g.Intn(200); {
		case choice < 80:
			operation = putOperation(g.put())
		case choice < 115:
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.delete()}
		case choice < 155 && depth > 1:
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth - 1)}
		case choice < 199:
			operation.Request = &pb.RequestOp_RequestRange{RequestRange: g.get()}
		}
		operations = append(operations, operation)
	}
	return operations
}

// deepTxn is nested about as deeply as --max-txn-ops allows, beyond many decoders' limits.
func (g *generator) deepTxn() proto.Message {
	request := &pb.TxnRequest{Success: []*pb.RequestOp{putOperation(g.put())}}
	for range pick(g, 50, 126, 127, 128) {
		nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: request}}
		request = &pb.TxnRequest{Success: []*pb.RequestOp{nested}}
	}
	return request
}

func putOperation(put *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

// update has the shape of Kubernetes' writes, which Ringbolt's own log would hold as a patch.
func (g *generator) update() proto.Message {
	key := fmt.Append(nil, "c/object/", g.Intn(2))
	put := &pb.PutRequest{Key: key, Value: []byte(similar(fmt.Sprint(g.Int63())))}
	get := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}
	revision := &pb.Compare_ModRevision{ModRevision: g.objectRevision.Load()}
	if g.oneIn(3) {
		revision.ModRevision = 0
	}
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, TargetUnion: revision}},
		Success: []*pb.RequestOp{putOperation(put)},
		Failure: []*pb.RequestOp{{Request: get}},
	}
}

func (g *generator) grant() proto.Message {
	request := &pb.LeaseGrantRequest{ID: g.lease(), TTL: pick[int64](g, 1, 2, 3, 60, 3600)}
	if g.oneIn(8) {
		request.TTL = pick(g, g.oddNumber(), leaseTTLMax, leaseTTLMax+1)
	}
	// The member chooses an id for 0. Such leases must expire, or they would pile up.
	if request.ID == 0 || g.oneIn(20) {
		request.ID, request.TTL = 0, 1
	}
	return request
}

func (g *generator) name(usual []string) string {
	if g.oneIn(8) {
		longest := strings.Repeat("n", nameBytesMax)
		return pick(g, rootName, rootName, "", "Root", "ü", invalidName, "a.b\x00", longest)
	}
	return pick(g, usual...)
}

func (g *generator) user() string { return g.name(userNames) }

func (g *generator) role() string { return g.name(roleNames) }

// password is always the same for root, or the run could lock itself out.
func (g *generator) password(user string) string {
	switch {
	case user == rootName:
		return rootPassword
	case g.oneIn(20): // bcrypt takes at most 72 bytes
		return strings.Repeat("p", 72+g.Intn(2))
	}
	return pick(g, passwords...)
}

// hashedPassword is mostly empty. Go's base64 skips line breaks and ignores unused bits.
func (g *generator) hashedPassword(user string) string {
	if user == rootName || !g.oneIn(3) {
		return ""
	}
	valid := base64.StdEncoding.EncodeToString([]byte(secondHash))
	return pick(g, valid, valid[:8]+"\r\n"+valid[8:], "eA==", "eB==", "eA", "not base64")
}

func (g *generator) addUser() proto.Message {
	name := g.user()
	request := &pb.AuthUserAddRequest{
		Password: g.password(name), HashedPassword: g.hashedPassword(name),
	}
	if g.oneIn(3) {
		request.Options = &authpb.UserAddOptions{NoPassword: name != rootName && g.oneIn(3)}
	}
	return withName(request, 1, name)
}

func (g *generator) changePassword() proto.Message {
	name := g.user()
	request := &pb.AuthUserChangePasswordRequest{
		Password: g.password(name), HashedPassword: g.hashedPassword(name),
	}
	return withName(request, 1, name)
}

// permittedRange always gives a key the same end. etcd sorts a role's permissions by key alone,
// unstably if there are more than 12, and Ringbolt does not reproduce that order.
func (g *generator) permittedRange() (key, end []byte) {
	if g.oneIn(2) {
		return g.prefix()
	}
	key = g.key()
	if g.oneIn(3) {
		key = []byte(pick(g, "\x00", "a", "b", "c", "d"))
	}
	ends := map[string]string{
		"\x00": "\x00", "a": "c/", "b": "b/4", "c": "\x00", "d": "a", "a/": "a0",
		"a/3": "b/2", "b/4": "c/3", "c/5": "c/5", "d/2": "d/6",
	}
	return key, []byte(ends[string(key)])
}

// grantOfOneKey is for a role that has few permissions, all with the same key.
func (g *generator) grantOfOneKey(role string) proto.Message {
	return &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: &authpb.Permission{
		Key: []byte("b/1"), RangeEnd: []byte(pick(g, "", "b0", "c0")),
		PermType: authpb.Permission_Type(g.enum(3)),
	}}
}

func (g *generator) grantPermission() proto.Message {
	request := &pb.AuthRoleGrantPermissionRequest{}
	if key, end := g.permittedRange(); !g.oneIn(50) {
		access := pick(g, authpb.Permission_READWRITE, authpb.Permission_Type(g.enum(3)))
		request.Perm = &authpb.Permission{Key: key, RangeEnd: end, PermType: access}
	}
	return withName(request, 1, g.role())
}

func (g *generator) alarm() proto.Message {
	return &pb.AlarmRequest{
		Action:   pb.AlarmRequest_AlarmAction(pick(g, 1, g.enum(3))),
		Alarm:    pb.AlarmType(g.Intn(3)),
		MemberID: pick(g, 0, 7, pick(g, g.voters...).ID),
	}
}

// absentMember is the id of no running member: a learner, a removed learner or an unknown one.
func (g *generator) absentMember() uint64 {
	if g.oneIn(5) {
		return pick[uint64](g, 0, 7, math.MaxUint64)
	}
	return g.newestLearner.Load()
}

func (g *generator) peerURLs() []string {
	if g.oneIn(4) {
		taken, spare := pick(g, g.voters...).PeerURLs, g.spareURLs[0]
		return pick(g, nil, taken, []string{"garbage"}, []string{spare, spare},
			[]string{spare + "/"}, []string{" " + spare}, []string{strings.ToUpper(spare)})
	}
	return pick(g, g.spareURLs, g.spareURLs[:1], g.spareURLs[1:])
}

func (g *generator) updateMember() proto.Message {
	if voter := pick(g, g.voters...); g.oneIn(4) || forgetsLearners.MatchString(g.release) {
		// Its own URLs change nothing, and those of another voter are refused.
		return &pb.MemberUpdateRequest{ID: voter.ID, PeerURLs: pick(g, g.voters...).PeerURLs}
	}
	return &pb.MemberUpdateRequest{ID: g.absentMember(), PeerURLs: g.peerURLs()}
}
