package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// Traffic for a cluster that a script operates on. Each member has two writers: one keeps its
// connection, and one connects for every write. They use plain gRPC, because etcd's client retries
// calls and waits for connections, which would hide failures.

const trafficPause = 20 * time.Millisecond

type traffic struct {
	// tlsDirectory holds ca.crt, tls.crt and tls.key, which are read for every connection.
	tlsDirectory string
	// user is "name:password". A writer authenticates after a failed call.
	user string
	// strict ends the run at the first failed call, and adds a watcher for each member.
	strict bool
	// pauses makes observe print the longest pause of writes.
	pauses bool

	noted                     *os.File
	stop                      atomic.Bool
	acked, failed, handshakes atomic.Int64
	events                    atomic.Int64
}

// trafficObject is a key whose value follows from its version, and the last acknowledged version.
type trafficObject struct {
	key     []byte
	version int64
}

// run appends every acknowledged key to the file, until SIGTERM. Members are numbered from 1.
func (t *traffic) run(endpoints []string, noted string) int {
	var err error
	t.noted, err = os.OpenFile(noted, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	terminated, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	var writers sync.WaitGroup
	for index, endpoint := range endpoints {
		_, address, _ := strings.Cut(endpoint, "://")
		writers.Go(func() { t.write(address, fmt.Sprintf("traffic/%d/kept/", index+1), false) })
		writers.Go(func() { t.write(address, fmt.Sprintf("traffic/%d/fresh/", index+1), true) })
		if t.strict {
			go func() { t.fail("the watch on "+address, t.watch(address)) }()
		}
	}
	<-terminated.Done()
	t.stop.Store(true)
	writers.Wait()
	fmt.Printf("%d acknowledged writes, %d failed calls, %d connections\n",
		t.acked.Load(), t.failed.Load(), t.handshakes.Load())
	for until := time.Now().Add(patience); t.strict && t.events.Load() < t.acked.Load()*int64(len(endpoints)); {
		demand(time.Now().Before(until), "the watchers saw only %d events", t.events.Load())
		time.Sleep(trafficPause)
	}
	return 0
}

// write puts one new key after another, and reads each back. In between it updates one object.
func (t *traffic) write(address, prefix string, reconnect bool) {
	connection, token := t.connect(address), ""
	object := trafficObject{key: []byte(prefix + "object")}
	for sequence := 0; !t.stop.Load(); sequence++ {
		time.Sleep(trafficPause)
		key := fmt.Sprint(prefix, sequence)
		err := t.step(connection, token, key, &object)
		if err != nil {
			t.fail(key, err)
		}
		if err != nil || reconnect {
			_ = connection.Close()
			connection = t.connect(address)
		}
		if err != nil && t.user != "" {
			token = t.authenticate(connection)
		}
	}
}

func (t *traffic) step(connection *grpc.ClientConn, token, key string, object *trafficObject) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	kv := etcdserverpb.NewKVClient(connection)
	written, err := kv.Put(ctx, &etcdserverpb.PutRequest{Key: []byte(key), Value: []byte(key)})
	if err != nil {
		return err
	}
	t.acked.Add(1)
	_, err = fmt.Fprintln(t.noted, key)
	must(err)
	read, err := kv.Range(ctx, &etcdserverpb.RangeRequest{Key: []byte(key)})
	if err != nil {
		return err
	}
	demand(len(read.Kvs) == 1 && read.Kvs[0].ModRevision == written.Header.Revision,
		"%s was written at revision %d, and reads as %v", key, written.Header.Revision, read.Kvs)
	return t.update(ctx, kv, object)
}

// update checks the object and then changes it as Kubernetes does, which the log can hold as a patch.
func (t *traffic) update(ctx context.Context, kv etcdserverpb.KVClient, object *trafficObject) error {
	read, err := kv.Range(ctx, &etcdserverpb.RangeRequest{Key: object.key})
	if err != nil {
		return err
	}
	revision, version := int64(0), int64(0)
	for _, found := range read.Kvs {
		revision, version = found.ModRevision, found.Version
		demand(string(found.Value) == similar(fmt.Sprint(version)), "no update wrote %v", found)
	}
	demand(version >= object.version, "%s has version %d after %d", object.key, version, object.version)
	put := &etcdserverpb.PutRequest{Key: object.key, Value: []byte(similar(fmt.Sprint(version + 1)))}
	response, err := kv.Txn(ctx, &etcdserverpb.TxnRequest{
		Compare: []*etcdserverpb.Compare{{
			Key: object.key, Target: etcdserverpb.Compare_MOD,
			TargetUnion: &etcdserverpb.Compare_ModRevision{ModRevision: revision},
		}},
		Success: []*etcdserverpb.RequestOp{{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: put}}},
	})
	// The compare fails if an earlier update, whose call failed, took effect after the read.
	if response.GetSucceeded() {
		t.acked.Add(1)
		object.version = version + 1
	}
	return err
}

// authenticate returns no token while authentication is off or the member is down.
func (t *traffic) authenticate(connection *grpc.ClientConn) string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	name, password, _ := strings.Cut(t.user, ":")
	response, _ := etcdserverpb.NewAuthClient(connection).Authenticate(ctx,
		&etcdserverpb.AuthenticateRequest{Name: name, Password: password})
	return response.GetToken()
}

// watch counts the events of all writers on one stream. It returns only if that fails.
func (t *traffic) watch(address string) error {
	stream, err := etcdserverpb.NewWatchClient(t.connect(address)).Watch(context.Background())
	if err != nil {
		return err
	}
	create := &etcdserverpb.WatchCreateRequest{Key: []byte("traffic/"), RangeEnd: []byte("traffic0"), StartRevision: 1}
	err = stream.Send(&etcdserverpb.WatchRequest{
		RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create},
	})
	for err == nil {
		var response *etcdserverpb.WatchResponse
		if response, err = stream.Recv(); response.GetCanceled() {
			return errors.New("canceled: " + response.CancelReason)
		}
		t.events.Add(int64(len(response.GetEvents())))
	}
	return err
}

// connect returns a connection that is dialed once, so its calls fail after the member has closed it.
func (t *traffic) connect(address string) *grpc.ClientConn {
	var dialed atomic.Bool
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, errors.New("the connection was closed")
		}
		socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			t.handshakes.Add(1)
		}
		return socket, err
	}
	connection, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(t.credentials()), grpc.WithContextDialer(dial))
	must(err)
	return connection
}

func (t *traffic) credentials() credentials.TransportCredentials {
	if t.tlsDirectory == "" {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(t.tlsConfig())
}

// tlsConfig is nil without a directory.
func (t *traffic) tlsConfig() *tls.Config {
	if t.tlsDirectory == "" {
		return nil
	}
	// The directory may be a symlink that is swapped. All three files must come from one version.
	directory, err := filepath.EvalSymlinks(t.tlsDirectory)
	must(err)
	bundle, err := os.ReadFile(filepath.Join(directory, "ca.crt"))
	must(err)
	roots := x509.NewCertPool()
	demand(roots.AppendCertsFromPEM(bundle), "no certificate in %s/ca.crt", directory)
	pair, err := tls.LoadX509KeyPair(filepath.Join(directory, "tls.crt"), filepath.Join(directory, "tls.key"))
	must(err)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

func (t *traffic) fail(what string, err error) {
	t.failed.Add(1)
	if t.strict {
		fmt.Fprintf(os.Stderr, "%s: %v\n", what, err)
		os.Exit(1)
	}
}
