package main

import (
	"fmt"
	"net"
	"path/filepath"
	"sync"
)

// The network between members. Peer URLs name Unix sockets by relative paths, and each member runs
// in its own directory. So one URL leads each member to another proxy, and a proxy knows both ends
// of its connections without reading them.

// peerSocket is where a member listens, in its own directory.
const peerSocket = "peer:0"

// proxySocket is where a member finds the member `to`, in its own directory.
func proxySocket(to int) string { return fmt.Sprintf("m%d:0", to) }

// direction is the way from one member to another.
type direction struct{ from, to int }

// network delays all bytes of a direction that is cut, as TCP does while packets are lost.
type network struct {
	mutex  sync.Mutex
	healed *sync.Cond
	isCut  map[direction]bool
	// heals counts the calls of heal; resets is the last one that broke the delayed connections.
	heals, resets int
}

func newNetwork(directories []string) *network {
	n := &network{isCut: map[direction]bool{}}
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

// forward copies one direction. The end of the stream is delayed by a cut, like its bytes.
func (n *network) forward(source, sink net.Conn, way direction) {
	buffer := make([]byte, 64<<10)
	for {
		count, err := source.Read(buffer)
		if _, reset := n.pass(way); reset || err != nil {
			_ = sink.Close()
			return
		}
		if _, err := sink.Write(buffer[:count]); err != nil {
			return
		}
	}
}
