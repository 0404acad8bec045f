package main

import (
	"bytes"
	"fmt"
	"math/rand"
	"net"
	"path/filepath"
	"sync"
	"time"
)

// The network between members. Peer URLs name Unix sockets by relative paths, and each member runs
// in its own directory. So one URL leads each member to another proxy, and a proxy knows both ends
// of its connections without reading them.

// peerSocket is where a member listens, in its own directory.
const peerSocket = "peer:0"

// chunksInFlightMax bounds the reads of a connection that wait for their delay.
const chunksInFlightMax = 256

// proxySocket is where a member finds the member `to`, in its own directory.
func proxySocket(to int) string { return fmt.Sprintf("m%d:0", to) }

// direction is the way from one member to another.
type direction struct{ from, to int }

// network delays all bytes of a direction that is cut, as TCP does while packets are lost.
type network struct {
	mutex  sync.Mutex
	healed *sync.Cond
	isCut  map[direction]bool
	delays map[direction]time.Duration
	// heals counts the calls of heal; resets is the last one that broke the delayed connections.
	heals, resets int
}

func newNetwork(directories []string) *network {
	n := &network{isCut: map[direction]bool{}, delays: map[direction]time.Duration{}}
	n.healed = sync.NewCond(&n.mutex)
	for from, directory := range directories {
		for to, target := range directories {
			listener, err := net.Listen("unix", filepath.Join(directory, proxySocket(to)))
			must(err)
			go func() {
				for {
					dialer, err := listener.Accept()
					must(err)
					go n.connect(dialer, direction{from, to}, filepath.Join(target, peerSocket))
				}
			}()
		}
	}
	return n
}

// drawDelays gives each direction between `size` members its own latency below `limit`.
func (n *network) drawDelays(size int, limit time.Duration, random *rand.Rand) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for from := range size {
		for to := range size {
			n.delays[direction{from, to}] = time.Duration(random.Int63n(int64(limit)))
		}
	}
}

// arrival returns when the bytes that are sent now are due.
func (n *network) arrival(way direction) time.Time {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return time.Now().Add(n.delays[way])
}

func (n *network) cut(from, to *member) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.isCut[direction{from.index, to.index}] = true
}

// heal ends every cut. Delayed bytes arrive, or with `reset` are lost with their connections.
func (n *network) heal(reset bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	clear(n.isCut)
	n.heals++
	if reset {
		n.resets = n.heals
	}
	n.healed.Broadcast()
}

// pass waits while the direction is cut.
func (n *network) pass(way direction) (waited, reset bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	before := n.heals
	for n.isCut[way] {
		n.healed.Wait()
	}
	return n.heals > before, n.resets > before
}

func (n *network) connect(dialer net.Conn, out direction, target string) {
	defer dialer.Close()
	back := direction{out.to, out.from}
	// A TCP handshake needs both directions.
	for _, way := range []direction{out, back} {
		if waited, _ := n.pass(way); waited {
			return
		}
	}
	listener, err := net.Dial("unix", target)
	if err != nil {
		return
	}
	defer listener.Close()
	var copies sync.WaitGroup
	copies.Go(func() { n.forward(dialer, listener, out) })
	copies.Go(func() { n.forward(listener, dialer, back) })
	copies.Wait()
}

// chunk is one read on its way. Without data, it is the end of the stream.
type chunk struct {
	data []byte
	due  time.Time
}

// forward copies one direction, in order. The end of the stream is delayed like its bytes.
// Bytes that are in flight when a cut begins still arrive.
func (n *network) forward(source, sink net.Conn, way direction) {
	inFlight := make(chan chunk, chunksInFlightMax)
	go func() {
		defer close(inFlight)
		buffer := make([]byte, 64<<10)
		for {
			count, err := source.Read(buffer)
			if _, reset := n.pass(way); reset || err != nil {
				inFlight <- chunk{nil, n.arrival(way)}
				return
			}
			inFlight <- chunk{bytes.Clone(buffer[:count]), n.arrival(way)}
		}
	}()
	for next := range inFlight {
		time.Sleep(time.Until(next.due))
		// If the sink is gone, the opposite direction closes the source.
		_, _ = sink.Write(next.data)
	}
	_ = sink.Close()
}
