package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Prints a keyspace as the files in tests/compat/fixtures/*/expected have it, which is in etcdctl's
// words. With etcdctl itself, the suite `compat` would start thousands of processes.

const dumpTimeout = time.Minute

type dumper struct {
	*clientv3.Client
	ctx context.Context
}

// runDump prints the history up to the revision, or the present state if the revision is 0.
func runDump(endpoint, user string, revision int64) {
	ctx, cancel := context.WithTimeout(context.Background(), dumpTimeout)
	defer cancel()
	name, password, _ := strings.Cut(user, ":")
	d := dumper{result(logIn(endpoint, name, password)), ctx}
	defer d.Close()
	if revision != 0 {
		d.history(endpoint, revision)
		return
	}
	d.members()
	d.keys()
	d.leases()
	if user != "" {
		d.roles()
		d.users(endpoint)
	}
}

func logIn(endpoint, name, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Username: name, Password: password,
		DialTimeout: dumpTimeout, Logger: zap.NewNop()})
}

func result[T any](value T, err error) T {
	must(err)
	return value
}

func printJSON[T any](values ...T) {
	for _, value := range values {
		fmt.Printf("%s\n", result(json.Marshal(value)))
	}
}

// history prints what no later write changes. The last revision must have exactly one event.
func (d dumper) history(endpoint string, last int64) {
	hash := result(d.HashKV(d.ctx, endpoint, last))
	compacted := hash.CompactRevision
	fmt.Printf("== HashKV\n\"hash\":%d\n\"compact_revision\":%d\n\"hash_revision\":%d\n", hash.Hash, compacted, hash.HashRevision)
	_, err := d.Get(d.ctx, "any", clientv3.WithRev(compacted-1))
	fmt.Printf("== keys below the compact revision\nError: %v\n", err)
	for _, revision := range []int64{compacted, (compacted + last) / 2, last} {
		fmt.Println("== keys at revision", revision)
		printJSON(result(d.Get(d.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))).Kvs...)
	}
	fmt.Println("== events")
	for response := range d.Watch(d.ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(compacted)) {
		must(response.Err())
		for _, event := range response.Events {
			printJSON(event)
			if event.Kv.ModRevision == last {
				return
			}
		}
	}
	panic(fmt.Sprint("waited in vain for the event of revision ", last))
}

func (d dumper) members() {
	list := result(d.MemberList(d.ctx))
	fmt.Printf("== members\n\"ClusterID\" : %d\n\"MemberID\" : %d\n", list.Header.ClusterId, list.Header.MemberId)
	for _, member := range list.Members {
		fmt.Printf("\"ID\" : %d\n\"Name\" : %q\n", member.ID, member.Name)
		for _, url := range member.PeerURLs {
			fmt.Printf("\"PeerURL\" : %q\n", url)
		}
		fmt.Printf("\"IsLearner\" : %t\n", member.IsLearner)
	}
}

func (d dumper) keys() {
	all := result(d.Get(d.ctx, "", clientv3.WithPrefix()))
	fmt.Printf("== keys\n\"revision\":%d\n\"count\":%d\n", all.Header.Revision, all.Count)
	printJSON(all.Kvs...)
}

// leases leaves out the remaining TTL, which differs from run to run.
func (d dumper) leases() {
	var ids []clientv3.LeaseID
	for _, lease := range result(d.Leases(d.ctx)).Leases {
		ids = append(ids, lease.ID)
	}
	slices.Sort(ids)
	for _, id := range ids {
		lease := result(d.TimeToLive(d.ctx, id, clientv3.WithAttachedKeys()))
		fmt.Printf("== lease %016x\n\"GrantedTTL\" : %d\n\"ID\" : %d\n", id, lease.GrantedTTL, lease.ID)
		var lines []string
		for _, key := range lease.Keys {
			lines = append(lines, fmt.Sprintf("\"Key\" : %q\n", key))
		}
		slices.Sort(lines)
		fmt.Print(strings.Join(lines, ""))
	}
}

func (d dumper) roles() {
	status := result(d.AuthStatus(d.ctx))
	fmt.Printf("== auth\nAuthentication Status: %t\nAuthRevision: %d\n", status.Enabled, status.AuthRevision)
	for _, name := range result(d.RoleList(d.ctx)).Roles {
		permissions := result(d.RoleGet(d.ctx, name)).Perm
		fmt.Printf("Role %s\nKV Read:\n", name)
		printRanges(permissions, clientv3.PermRead)
		fmt.Println("KV Write:")
		printRanges(permissions, clientv3.PermWrite)
	}
}

func printRanges(permissions []*authpb.Permission, access authpb.Permission_Type) {
	for _, permission := range permissions {
		if permission.PermType != access && permission.PermType != clientv3.PermReadWrite {
			continue
		}
		switch key := string(permission.Key); string(permission.RangeEnd) {
		case "":
			fmt.Printf("\t%s\n", key)
		case "\x00":
			fmt.Printf("\t[%s, <open ended>\n", key)
		case clientv3.GetPrefixRangeEnd(key):
			fmt.Printf("\t[%s, %s) (prefix %[1]s)\n", key, permission.RangeEnd)
		default:
			fmt.Printf("\t[%s, %s)\n", key, permission.RangeEnd)
		}
	}
}

// users also finds out which of the two passwords of record.sh each user has.
func (d dumper) users(endpoint string) {
	for _, name := range result(d.UserList(d.ctx)).Users {
		fmt.Println("User:", name)
		fmt.Println(strings.Join(append([]string{"Roles:"}, result(d.UserGet(d.ctx, name)).Roles...), " "))
		for _, password := range []string{"first", "second"} {
			if c, err := logIn(endpoint, name, password); err == nil {
				result(c.UserGet(d.ctx, name))
				fmt.Println("Password:", password)
				c.Close()
			}
		}
	}
}
