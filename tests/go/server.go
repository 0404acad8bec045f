package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Server is one server process and its data directory.
type Server struct {
	Binary string
	Dir    string
	Port   int
	Unix   bool
	Extra  []string
	// Fixed is the endpoint of a server that somebody else runs.
	Fixed  string
	TLS    *tls.Config
	cmd    *exec.Cmd
	exited chan struct{}
}

// Endpoint is where clients connect.
func (s *Server) Endpoint() string {
	if s.Fixed != "" {
		return s.Fixed
	}
	if s.Unix {
		return "unix://" + filepath.Join(s.Dir, "sock")
	}
	return s.tcpURL()
}

func (s *Server) tcpURL() string {
	if s.TLS != nil {
		return fmt.Sprintf("https://127.0.0.1:%d", s.Port)
	}
	return fmt.Sprintf("http://127.0.0.1:%d", s.Port)
}

// Start runs the server and waits until it answers.
func (s *Server) Start() {
	tcp := s.tcpURL()
	peer := fmt.Sprintf("http://127.0.0.1:%d", s.Port+1)
	args := []string{
		"--name=m", "--data-dir=" + filepath.Join(s.Dir, "data"),
		"--listen-client-urls=" + tcp + ",unix://" + filepath.Join(s.Dir, "sock"),
		"--advertise-client-urls=" + tcp,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=m=" + peer,
	}
	log, err := os.OpenFile(filepath.Join(s.Dir, "log"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	defer log.Close()
	s.demandPort()
	s.cmd = exec.Command(s.Binary, append(args, s.Extra...)...)
	s.cmd.Stdout, s.cmd.Stderr = log, log
	// It ends with this program, however that ends: the next suite wants the port.
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(s.cmd.Start())
	s.exited = make(chan struct{})
	go func(cmd *exec.Cmd, exited chan struct{}) { _ = cmd.Wait(); close(exited) }(s.cmd, s.exited)
	s.awaitReady()
}

// demandPort says so when somebody else has the port: their answers would be taken for the server's.
// The kernel lets go of what a killed server's io_uring holds a moment after its end.
func (s *Server) demandPort() {
	var listener net.Listener
	var err error
	for until := time.Now().Add(5 * time.Second); time.Now().Before(until); time.Sleep(5 * time.Millisecond) {
		if listener, err = net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", s.Port)); err == nil {
			must(listener.Close())
			return
		}
	}
	panic(fmt.Sprintf("port %d is taken, by another suite? %v", s.Port, err))
}

func (s *Server) awaitReady() {
	client := s.Client()
	defer client.Close()
	for until := time.Now().Add(30 * time.Second); time.Now().Before(until); {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := client.Get(ctx, "ready")
		cancel()
		if err == nil {
			return
		}
		select {
		case <-s.exited:
			panic("the server ended while it started; see " + filepath.Join(s.Dir, "log"))
		case <-time.After(20 * time.Millisecond):
		}
	}
	panic("the server does not answer; see " + filepath.Join(s.Dir, "log"))
}

// Client opens a client with limits wide enough for every check.
func (s *Server) Client() *clientv3.Client { return s.ClientAs("", "") }

// ClientAs is like Client, but logs in. The server must be running.
func (s *Server) ClientAs(user, password string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Username:    user,
		Password:    password,
		Endpoints:   []string{s.Endpoint()},
		TLS:         s.TLS,
		DialTimeout: 5 * time.Second,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1 << 30)),
			// A server that was killed is back after milliseconds; by itself gRPC waits for a second.
			grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: 5 * time.Second, Backoff: backoff.Config{
				BaseDelay: 20 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second,
			}}),
		},
	})
	must(err)
	return client
}

// Stop ends the server with SIGTERM and waits.
func (s *Server) Stop() { s.end(syscall.SIGTERM) }

// Kill ends the server with SIGKILL and waits.
func (s *Server) Kill() { s.end(syscall.SIGKILL) }

// KillAlive is Kill of a server that must not have ended by itself.
func (s *Server) KillAlive() {
	cmd := s.cmd
	s.Kill()
	if cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		panic(fmt.Sprintf("the server ended before it was killed: %v; see %s", cmd.ProcessState, filepath.Join(s.Dir, "log")))
	}
}

func (s *Server) end(signal syscall.Signal) {
	if s.cmd == nil {
		return
	}
	_ = s.cmd.Process.Signal(signal)
	select {
	case <-s.exited:
	case <-time.After(20 * time.Second):
		_ = s.cmd.Process.Kill()
		<-s.exited
		panic("the server did not end within 20 s of " + signal.String())
	}
	s.cmd = nil
}
