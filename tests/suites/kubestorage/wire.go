package main

import (
	"fmt"
	"io"
	"path"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	logpb "google.golang.org/grpc/binarylog/grpc_binarylog_v1"
	"google.golang.org/protobuf/proto"
)

// wire receives every message of the library's own etcd clients from gRPC's binary log. gRPC writes
// that log only if the environment has GRPC_BINARY_LOG_FILTER=*.
type wire struct {
	mutex   sync.Mutex
	trace   io.Writer
	start   time.Time
	methods map[uint64]string
	sent    counts
}

// counts has the numbers of the requests that were sent.
type counts struct {
	revisionReads, objectReads, progressRequests, watches, prevKVs int
}

func newWire(trace io.Writer) *wire {
	return &wire{trace: trace, start: time.Now(), methods: map[uint64]string{}}
}

// take returns the counts since the last call.
func (w *wire) take() counts {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	sent := w.sent
	w.sent = counts{}
	return sent
}

// note adds a line to the trace.
func (w *wire) note(format string, arguments ...any) {
	elapsed := time.Since(w.start).Seconds() * 1e3
	fmt.Fprintf(w.trace, "%10.3f ms  %s\n", elapsed, fmt.Sprintf(format, arguments...))
}

// Write implements binarylog.Sink.
func (w *wire) Write(entry *logpb.GrpcLogEntry) error {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	call := entry.GetCallId()
	if header := entry.GetClientHeader(); header != nil {
		w.methods[call] = path.Base(header.GetMethodName())
		w.note("call %d: %s at %s %v", call, w.methods[call], header.GetAuthority(), header.GetMetadata())
	}
	request, response := messagesOf(w.methods[call])
	if entry.GetMessage() == nil || request == nil {
		return nil
	}
	message, arrow := response, "<-"
	if entry.GetType() == logpb.GrpcLogEntry_EVENT_TYPE_CLIENT_MESSAGE {
		message, arrow = request, "->"
	}
	must(proto.Unmarshal(entry.GetMessage().GetData(), message))
	w.note("call %d %s %v", call, arrow, message)
	w.sent.add(message)
	return nil
}

// Close implements binarylog.Sink.
func (w *wire) Close() error { return nil }

func (c *counts) add(message proto.Message) {
	switch request := message.(type) {
	case *pb.RangeRequest:
		if key := string(request.GetKey()); strings.Contains(key, "/"+namespace+"/") {
			c.objectReads++
		} else if strings.HasPrefix(key, "/registry/") {
			c.revisionReads++
		}
	case *pb.WatchRequest:
		if request.GetProgressRequest() != nil {
			c.progressRequests++
		}
		if create := request.GetCreateRequest(); strings.HasPrefix(string(create.GetKey()), "/registry/") {
			c.watches++
			if create.GetPrevKv() {
				c.prevKVs++
			}
		}
	}
}

// messagesOf returns an empty request and response of a method, or nil for other methods.
func messagesOf(method string) (request, response proto.Message) {
	switch method {
	case "Range":
		return &pb.RangeRequest{}, &pb.RangeResponse{}
	case "RangeStream":
		return &pb.RangeRequest{}, &pb.RangeStreamResponse{}
	case "Txn":
		return &pb.TxnRequest{}, &pb.TxnResponse{}
	case "Watch":
		return &pb.WatchRequest{}, &pb.WatchResponse{}
	}
	return nil, nil
}
