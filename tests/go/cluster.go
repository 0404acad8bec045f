package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// patience bounds every wait for something that must happen. It detects hangs, not slowness.
const patience = 60 * time.Second

// member is one server of a cluster, with a client that talks to it alone.
type member struct {
	*Server
	index  int
	client *clientv3.Client
}

// cluster is a static cluster whose peer traffic passes through proxies.
type cluster struct {
	members []*member
	network *network
}

// newCluster prepares members that are like the template, each with its own directory and port.
func newCluster(template *Server, size int) *cluster {
	binary, err := filepath.Abs(template.Binary)
	must(err)
	c := &cluster{}
	var directories []string
	for index := range size {
		server := &Server{
			Binary: binary, Port: template.Port + index, Extra: template.Extra,
			Dir: filepath.Join(template.Dir, fmt.Sprint("m", index)),
		}
		must(os.Mkdir(server.Dir, 0o700))
		directories = append(directories, server.Dir)
		c.members = append(c.members, &member{Server: server, index: index, client: server.Client()})
	}
	c.network = newNetwork(directories)
	return c
}

// launch starts the member's process and does not wait for it. Only the main goroutine may call
// it, because the process ends with the thread that started it.
func (c *cluster) launch(m *member) {
	var initial []string
	for _, other := range c.members {
		initial = append(initial, fmt.Sprintf("m%d=unix://%s", other.index, proxySocket(other.index)))
	}
	args := []string{
		fmt.Sprint("--name=m", m.index), "--data-dir=" + filepath.Join(m.Dir, "data"),
		"--listen-client-urls=" + m.Endpoint(), "--advertise-client-urls=" + m.Endpoint(),
		"--listen-peer-urls=unix://" + peerSocket,
		"--initial-advertise-peer-urls=unix://" + proxySocket(m.index),
		"--initial-cluster=" + strings.Join(initial, ","),
		"--heartbeat-interval=30", "--election-timeout=300",
	}
	m.spawn(args)
}

// spawn starts the member's process in its directory, with these flags and its extra ones.
func (m *member) spawn(args []string) {
	log, err := os.OpenFile(filepath.Join(m.Dir, "log"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	defer log.Close()
	m.demandPort()
	cmd, exited := exec.Command(m.Binary, append(args, m.Extra...)...), make(chan struct{})
	cmd.Dir, cmd.Stdout, cmd.Stderr = m.Dir, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(cmd.Start())
	m.cmd, m.exited = cmd, exited
	go func() { _ = cmd.Wait(); close(exited) }()
}

// eventually repeats the attempt until it succeeds. It panics if a member ends by itself meanwhile.
func (c *cluster) eventually(what string, attempt func(context.Context) error) {
	until := time.Now().Add(patience)
	// Short attempts notice a recovery early; longer ones let a slow machine succeed.
	for limit := 200 * time.Millisecond; ; limit += limit / 4 {
		ctx, cancel := context.WithTimeout(context.Background(), min(limit, 5*time.Second))
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		c.demandRunning()
		demand(time.Now().Before(until), "waited in vain for %s: %v", what, err)
		limit = min(limit, 5*time.Second)
		time.Sleep(20 * time.Millisecond)
	}
}

func (c *cluster) demandRunning() {
	for _, m := range c.members {
		select {
		case <-m.exited:
			if m.cmd != nil {
				panic(fmt.Sprintf("m%d ended by itself: %v", m.index, m.cmd.ProcessState))
			}
		default:
		}
	}
}

// leader returns the member that every member names as the leader.
func (c *cluster) leader() (leader *member) {
	c.eventually("a leader that all agree on", func(ctx context.Context) error {
		leader = nil
		named := map[uint64]bool{}
		for _, m := range c.members {
			status, err := m.client.Status(ctx, m.Endpoint())
			if err != nil {
				return err
			}
			named[status.Leader] = true
			if status.Leader == status.Header.MemberId {
				leader = m
			}
		}
		if leader == nil || len(named) != 1 {
			return fmt.Errorf("the members name %v", named)
		}
		return nil
	})
	return leader
}

// others returns every member but one.
func (c *cluster) others(but *member) (others []*member) {
	for _, m := range c.members {
		if m != but {
			others = append(others, m)
		}
	}
	return others
}

// awaitWrites returns when each of these members has acknowledged a write.
func (c *cluster) awaitWrites(members []*member) {
	for _, m := range members {
		c.eventually(fmt.Sprint("a write through m", m.index), func(ctx context.Context) error {
			_, err := m.client.Put(ctx, "probe", "")
			return err
		})
	}
}
