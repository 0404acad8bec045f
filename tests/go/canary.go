package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The loads and the proxy with which tests/suites/mixed/canary.sh tries a member beside etcd.

const (
	importWorkers     = 24
	importPutsMax     = 100
	importBytesMax    = 500_000
	importAttemptsMax = 20
)

func dialKV(endpoint string) pb.KVClient {
	return pb.NewKVClient(new(traffic).connect(strings.TrimPrefix(endpoint, "http://")))
}

// runImport puts count random values of this size, in transactions, as fast as the member allows.
func runImport(endpoint string, count, size int) {
	kv, perTxn := dialKV(endpoint), max(1, min(importPutsMax, importBytesMax/size))
	var taken atomic.Int64
	var workers sync.WaitGroup
	for range importWorkers {
		workers.Go(func() {
			for {
				first := int(taken.Add(int64(perTxn))) - perTxn
				if first >= count {
					return
				}
				must(importKeys(kv, first, min(first+perTxn, count), size))
			}
		})
	}
	workers.Wait()
}

// importKeys repeats its transaction, which an election may interrupt.
func importKeys(kv pb.KVClient, first, end, size int) (err error) {
	var txn pb.TxnRequest
	for number := first; number < end; number++ {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "import/%08d", number), Value: make([]byte, size)}
		_, _ = rand.Read(put.Value)
		request := &pb.RequestOp_RequestPut{RequestPut: put}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: request})
	}
	for range importAttemptsMax {
		if _, err = kv.Txn(context.Background(), &txn); err == nil {
			break
		}
		time.Sleep(200 * time.Millisecond)
	}
	return err
}

// runSlowest writes fifty times a second, and prints the longest write in milliseconds.
func runSlowest(endpoint string, span time.Duration) {
	kv, slowest := dialKV(endpoint), time.Duration(0)
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		start := time.Now()
		_, err := kv.Put(context.Background(), &pb.PutRequest{Key: []byte("slowest")})
		must(err)
		slowest = max(slowest, time.Since(start))
	}
	fmt.Printf("%.1f\n", slowest.Seconds()*1000)
}

// runProxy is an HTTP reverse proxy on a loopback port.
func runProxy(port int, endpoint string) {
	target, err := url.Parse(endpoint)
	must(err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	must(http.ListenAndServe(fmt.Sprintf("127.0.0.1:%d", port), proxy))
}
