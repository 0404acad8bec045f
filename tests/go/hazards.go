package main

import (
	"regexp"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"google.golang.org/protobuf/proto"
)

var trustsNested = regexp.MustCompile(`^3\.6\.[0-8]$`)

// After MemberUpdate of a learner, etcd 3.6.11 and older list it as a voter and admit a further
// learner. 3.6.14 and Ringbolt do not. The two releases in between are untested.
var forgetsLearners = regexp.MustCompile(`^3\.6\.([0-9]|1[0-3])$`)

// breaksEtcd tells whether the request may delete a key and put it again in one revision, which
// only a deletion from a key on can do. If etcd then compacts at that very revision, it drops the
// new value, and exits at the next read of the key. Ringbolt accepts such a request as etcd does,
// so it goes through neither.
func breaksEtcd(request proto.Message) bool {
	txn, _ := request.(*pb.TxnRequest)
	var has txnContent
	has.add(txn)
	return has.putOfDeleted
}

// isHazard tells whether the request, once in the log, might stop a member or make the members
// diverge. etcd logs such requests, so they go only through Ringbolt, which must not.
func isHazard(request proto.Message, user, release string) bool {
	switch request := request.(type) {
	case *pb.TxnRequest:
		return isHazardousTxn(request, user, release)
	case *pb.AlarmRequest: // the proposer has no response to an unknown action
		return pb.AlarmRequest_AlarmAction_name[int32(request.Action)] == ""
	case *pb.MemberUpdateRequest: // etcd first parses the URLs at apply, and panics
		_, err := types.NewURLs(request.PeerURLs)
		// That parser trims spaces. Its prober does not, and panics some seconds later.
		hasSpace := func(url string) bool { return strings.Contains(url, " ") }
		return err != nil || slices.ContainsFunc(request.PeerURLs, hasSpace)
	case *pb.AuthUserAddRequest, *pb.AuthRoleAddRequest: // Ringbolt stores only UTF-8 names
		name := string(request.ProtoReflect().GetUnknown())
		return strings.HasPrefix(release, "3.6") && strings.Contains(name, invalidName)
	}
	return false
}

func isHazardousTxn(txn *pb.TxnRequest, user, release string) bool {
	var has txnContent
	has.add(txn)
	// A stale auth revision fails the range of any user, but no nested write before 3.6.9.
	mayBeUnchecked := has.nested && trustsNested.MatchString(release)
	mayFail := func(operation *pb.RequestOp) bool {
		get := operation.GetRequestRange()
		return get != nil && (get.Revision != 0 || user != rootName || mayBeUnchecked)
	}
	switch {
	case len(has.deletedFrom) > 0 && has.putOfPrevious:
		// etcd panics if the put needs a value that the transaction has deleted.
		return true
	case has.write && has.emptyRange && user != rootName:
		// Whether etcd permits an empty range depends on the shape of its interval tree.
		return true
	}
	// In 3.6, only the proposer checks a range at the top level. The others apply the writes.
	return strings.HasPrefix(release, "3.6") && has.write &&
		slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), mayFail)
}

// txnContent tells what a transaction has, in any branch and at any depth.
type txnContent struct {
	write, putOfPrevious, putOfDeleted, emptyRange, nested bool
	// deletedFrom has the start of each deletion that has no end.
	deletedFrom []string
}

func (c *txnContent) add(txn *pb.TxnRequest) {
	for _, compare := range txn.GetCompare() {
		c.addRange(compare.Key, compare.RangeEnd)
	}
	for _, operation := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		get, put := operation.GetRequestRange(), operation.GetRequestPut()
		deletion := operation.GetRequestDeleteRange()
		c.write = c.write || put != nil || deletion != nil
		if string(deletion.GetRangeEnd()) == "\x00" {
			c.deletedFrom = append(c.deletedFrom, string(deletion.Key))
		}
		if put.GetIgnoreLease() || put.GetIgnoreValue() {
			c.putOfPrevious = true
		} else if put != nil && len(c.deletedFrom) > 0 {
			c.putOfDeleted = c.putOfDeleted || string(put.Key) >= slices.Min(c.deletedFrom)
		}
		c.addRange(get.GetKey(), get.GetRangeEnd())
		c.addRange(deletion.GetKey(), deletion.GetRangeEnd())
		c.nested = c.nested || operation.GetRequestTxn() != nil
		c.add(operation.GetRequestTxn())
	}
}

func (c *txnContent) addRange(key, end []byte) {
	c.emptyRange = c.emptyRange || string(end) > "\x00" && string(end) <= string(key)
}
