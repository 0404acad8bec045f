package main

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// A member's state as lines of text, and the comparison of the members of one cluster.

// settleTime is how long members may differ: leases expire, and etcd compacts in the background.
const settleTime = 15 * time.Second

var rightsOf = map[authpb.Permission_Type][]string{
	authpb.Permission_READ:      {"read"},
	authpb.Permission_WRITE:     {"write"},
	authpb.Permission_READWRITE: {"read", "write"},
}

// runEqual compares the members of a cluster that others have written to. If
// authentication is on, root must have the usual password.
func (d *differential) runEqual(endpoints []string) int {
	d.connect(endpoints)
	d.demandEqual(d.alarmsOf)
	d.disarm()
	d.demandEqualStates()
	return 0
}

func (d *differential) demandEqualStates() {
	// At the revision of a compaction, etcd returns the hash that it had before that compaction.
	d.insist(d.members[0], "KV/Put", &pb.PutRequest{Key: []byte("compared")}, &anyResponse{})
	d.demandEqual(func(m *mixedMember) []string {
		// A follower would ask its leader for the keys and the TTL of a lease.
		d.makeLeader(m)
		return slices.Concat(d.keysOf(m), d.leasesOf(m), d.usersOf(m), d.tokensOn(m),
			d.alarmsOf(m), d.membersOf(m))
	})
}

func (d *differential) demandEqual(describe func(*mixedMember) []string) {
	for until := time.Now().Add(settleTime); ; time.Sleep(50 * time.Millisecond) {
		var states [][]string
		for _, m := range d.members {
			states = append(states, describe(m))
		}
		var differences []string
		for index, state := range states {
			m, next := d.members[index], (index+1)%len(states)
			for _, line := range state {
				if !slices.Contains(states[next], line) {
					differences = append(differences, fmt.Sprintf("%s, unlike %s: %.600s",
						m.name, d.members[next].name, line))
				}
			}
		}
		if len(differences) == 0 {
			return
		}
		d.demand(time.Now().Before(until), "the members differ:\n%s",
			strings.Join(differences, "\n"))
	}
}

func (d *differential) keysOf(m *mixedMember) []string {
	var all pb.RangeResponse
	d.insist(m, "KV/Range", &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, &all)
	var hash pb.HashKVResponse
	d.insist(m, "Maintenance/HashKV", &pb.HashKVRequest{}, &hash)
	lines := []string{fmt.Sprintf("revision %d, compacted at %d, hash %x",
		all.Header.Revision, hash.CompactRevision, hash.Hash)}
	for _, kv := range all.Kvs {
		lines = append(lines, fmt.Sprintf(
			"key %q created %d modified %d version %d lease %d crc %x",
			kv.Key, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease,
			crc32.ChecksumIEEE(kv.Value)))
	}
	return lines
}

func (d *differential) leaseIDsOf(m *mixedMember) (ids []int64) {
	var list pb.LeaseLeasesResponse
	d.insist(m, "Lease/LeaseLeases", &pb.LeaseLeasesRequest{}, &list)
	for _, lease := range list.Leases {
		ids = append(ids, lease.ID)
	}
	return ids
}

func (d *differential) leasesOf(m *mixedMember) (lines []string) {
	for _, id := range d.leaseIDsOf(m) {
		var lease pb.LeaseTimeToLiveResponse
		d.insist(m, "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, &lease)
		slices.SortFunc(lease.Keys, slices.Compare)
		lines = append(lines,
			fmt.Sprintf("lease %d TTL %d keys %q", id, lease.GrantedTTL, lease.Keys))
	}
	return lines
}

// namesIn makes a call whose response is a list of names, which need not be valid UTF-8.
func (d *differential) namesIn(m *mixedMember, method string, request proto.Message) []string {
	var response anyResponse
	d.insist(m, method, request, &response)
	var names []string
	for body := response.ProtoReflect().GetUnknown(); len(body) > 0; {
		_, _, tagSize := protowire.ConsumeTag(body)
		name, size := protowire.ConsumeString(body[tagSize:])
		names, body = append(names, name), body[tagSize+size:]
	}
	return names
}

// usersOf describes users and roles. A stored password shows only by the logins that it admits.
func (d *differential) usersOf(m *mixedMember) []string {
	var auth pb.AuthStatusResponse
	d.insist(m, "Auth/AuthStatus", &pb.AuthStatusRequest{}, &auth)
	lines := []string{fmt.Sprintf("auth enabled %t, revision %d", auth.Enabled, auth.AuthRevision)}
	for _, name := range d.namesIn(m, "Auth/UserList", &pb.AuthUserListRequest{}) {
		roles := d.namesIn(m, "Auth/UserGet", withName(&pb.AuthUserGetRequest{}, 1, name))
		lines = append(lines, fmt.Sprintf("user %.20q has %.20q", name, roles))
		for _, password := range passwords {
			login := withName(&pb.AuthenticateRequest{Password: password}, 1, name)
			err := m.call("", "Auth/Authenticate", login, &anyResponse{})
			lines = append(lines,
				fmt.Sprintf("user %.20q with password %q: %v", name, password, err))
		}
	}
	for _, name := range d.namesIn(m, "Auth/RoleList", &pb.AuthRoleListRequest{}) {
		var role pb.AuthRoleGetResponse
		d.insist(m, "Auth/RoleGet", withName(&pb.AuthRoleGetRequest{}, 1, name), &role)
		lines = append(lines, fmt.Sprintf("role %.20q", name))
		// etcd may list a range more than once, so each right is a line of its own.
		for _, granted := range role.Perm {
			line := fmt.Sprintf("role %.20q, from %q to %q", name, granted.Key, granted.RangeEnd)
			lines = append(lines, line)
			for _, right := range rightsOf[granted.PermType] {
				lines = append(lines, line+": "+right)
			}
		}
	}
	return lines
}

// tokensOn tells what the member lets each token read, whichever member has issued it.
func (d *differential) tokensOn(m *mixedMember) (lines []string) {
	for _, user := range userNames {
		for _, token := range d.tokensOf(user) {
			for _, key := range []string{"a/1", "b/1", "c/1", "d/1"} {
				err := m.call(token, "KV/Range", &pb.RangeRequest{Key: []byte(key)}, &anyResponse{})
				lines = append(lines, fmt.Sprintf("%s reads %s with the token %q: %q",
					user, key, token, status.Convert(err).Message()))
			}
		}
	}
	return lines
}

func (d *differential) alarmsOf(m *mixedMember) (lines []string) {
	var raised pb.AlarmResponse
	d.insist(m, "Maintenance/Alarm", &pb.AlarmRequest{}, &raised)
	for _, alarm := range raised.Alarms {
		lines = append(lines, fmt.Sprintf("alarm %v of %x", alarm.Alarm, alarm.MemberID))
	}
	return lines
}

func (d *differential) membersOf(m *mixedMember) (lines []string) {
	var list pb.MemberListResponse
	d.insist(m, "Cluster/MemberList", &pb.MemberListRequest{Linearizable: true}, &list)
	for _, row := range list.Members {
		lines = append(lines, fmt.Sprintf("member %v", row))
		if row.IsLearner { // the call that added it may have timed out
			d.newestLearner.Store(row.ID)
		}
	}
	return lines
}
