package main

import (
	"fmt"
	"io"
	"net"
	"time"
)

// runThrottle forwards a loopback port to the server at target. Each connection carries `rate`
// bytes a second from the server, and breaks after `limit` of them, unless that is 0.
func runThrottle(port int, target string, rate, limit int64) {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	must(err)
	for {
		client, err := listener.Accept()
		must(err)
		go throttle(client, target, rate, limit)
	}
}

func throttle(client net.Conn, target string, rate, limit int64) {
	const stepsPerSecond = 50
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	go func() {
		defer server.Close()
		_, _ = io.Copy(server, client)
	}()
	for sent := int64(0); limit == 0 || sent < limit; time.Sleep(time.Second / stepsPerSecond) {
		count, err := io.CopyN(client, server, rate/stepsPerSecond)
		if err != nil {
			return
		}
		sent += count
	}
}
