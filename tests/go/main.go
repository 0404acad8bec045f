// Black-box checks through the real Go client. The same program runs against this project's server
// and against etcd, so that what it demands is what etcd gives.
//
//	client checks -server BINARY [-flags "..."]     every check of checks.go
//	client crash  -server BINARY -rounds N          kill -9 under a mixed load
//	client failover -server BINARY -rounds N        N faults in a cluster under load
//	client killed -server BINARY -etcd BINARY,BINARY -rounds N  converts etcd after kill -9
//	client stall  -endpoint URL -pid PID            lists of 1 GB that nobody reads on
//	client fill   -endpoint URL -noted FILE -rounds N  overwrites 16 MB N times on a full disk
//	client holds  -endpoint URL -noted FILE         what fill noted is there
//	client traffic -endpoint URL,URL -noted FILE    writes through each member until SIGTERM
//	client observe -endpoint URL,URL -noted FILE    the load and checks of failover until SIGTERM
//	client sample -endpoint URL,URL -noted DIR      a mixed load; saves the keys at many revisions
//	client sampled -endpoint URL                    prints the keys as sample does
//	client differential -endpoint URL,URL -noted FILE  random requests through etcd and Ringbolt
//	client equal -endpoint URL,URL                  the members hold the same state
//	client dump -endpoint URL [-revision N]         prints a keyspace, or its history up to N
//	client s3mock -port N -noted DIR                an S3 server that files in DIR steer
//	client import -endpoint URL -rounds N -size B   puts N values as fast as it can
//	client slowest -endpoint URL -rounds N          the longest write in N seconds
//	client proxy -port N -endpoint URL              an HTTP reverse proxy
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: client checks|crash|failover -server BINARY [flags]")
		os.Exit(2)
	}
	flags := flag.NewFlagSet(os.Args[1], flag.ExitOnError)
	binary := flags.String("server", "", "server binary that takes etcd's flags")
	extra := flags.String("flags", "", "further flags for it, separated by spaces")
	port := flags.Int("port", 24790, "client port; the peer port is the next one")
	unix := flags.Bool("unix", false, "connect over the Unix socket instead of TCP")
	rounds := flags.Int("rounds", 10, "crash, failover: how many faults")
	members := flags.Int("members", 3, "failover: size of the cluster; each member takes one port")
	delay := flags.Duration("delay", 0, "failover: longest one-way delay between two members")
	seed := flags.Int64("seed", time.Now().UnixNano(), "crash, failover: seed of the load")
	endpoint := flags.String("endpoint", "", "stall, fill, holds: a running server; traffic: several")
	pid := flags.Int("pid", 0, "stall: its process")
	timed := flags.Bool("timed", true, "stall: judge the latency of other clients too; failover: and gaps between renewals")
	leaseTTL := flags.Duration("lease-ttl", keptLeaseTTL, "failover, observe: of the lease that is renewed")
	noted := flags.String("noted", "", "fill, holds, traffic: file of what was acknowledged")
	etcds := flags.String("etcd", "", "killed: the etcd binaries to take turns with")
	only := flags.String("only", "", "checks: only those whose name contains this")
	rate := flags.Int64("rate", 1<<20, "throttle: bytes a second")
	limit := flags.Int64("limit", 0, "throttle: bytes after which a connection breaks")
	size := flags.Int("size", 100, "import: bytes of a value")
	revision := flags.Int64("revision", 0, "dump: the last revision of the history")
	var load traffic
	flags.StringVar(&load.tlsDirectory, "tls", "", "checks, traffic, observe: directory of ca.crt, tls.crt and tls.key")
	flags.StringVar(&load.user, "user", "", "traffic, dump: name:password, for when authentication is on")
	flags.BoolVar(&load.strict, "strict", false, "traffic: no call may fail, and no connection may be closed")
	var mixed differential
	mixed.defineFlags(flags)
	flags.BoolVar(&load.pauses, "pauses", false, "observe: print the longest pause of writes")
	_ = flags.Parse(os.Args[2:])

	switch os.Args[1] {
	case "stall":
		os.Exit(runStall(*endpoint, *pid, *timed))
	case "fill":
		os.Exit(runFill(*endpoint, *noted, *rounds))
	case "holds":
		os.Exit(runHolds(*endpoint, *noted))
	case "sample":
		os.Exit(runSample(strings.Split(*endpoint, ","), *noted, *seed))
	case "sampled":
		os.Exit(runSampled(*endpoint))
	case "differential":
		os.Exit(mixed.run(strings.Split(*endpoint, ","), *noted, *seed))
	case "equal":
		os.Exit(mixed.runEqual(strings.Split(*endpoint, ",")))
	case "dump":
		runDump(*endpoint, load.user, *revision)
		return
	case "import":
		runImport(*endpoint, *rounds, *size)
		return
	case "slowest":
		runSlowest(*endpoint, time.Duration(*rounds)*time.Second)
		return
	case "proxy":
		runProxy(*port, *endpoint)
	case "throttle":
		runThrottle(*port, *endpoint, *rate, *limit)
	case "s3mock":
		runS3Mock(*port, *noted)
	case "observe":
		os.Exit(load.observe(strings.Split(*endpoint, ","), *noted, *seed, *timed, *leaseTTL))
	case "traffic":
		os.Exit(load.run(strings.Split(*endpoint, ","), *noted))
	}
	// Servers end with the thread that starts them, so it must be the one that stays.
	runtime.LockOSThread()
	dir, err := os.MkdirTemp("", "ringbolt-client")
	must(err)
	server := &Server{Binary: *binary, Dir: dir, Port: *port, Unix: *unix, Extra: strings.Fields(*extra), TLS: load.tlsConfig()}
	code := 1
	switch os.Args[1] {
	case "checks":
		code = runChecks(server, *only)
	case "crash":
		code = runCrash(server, *rounds, *seed)
	case "failover":
		code = runFailover(server, *members, faultPlan{*rounds, *delay}, *seed, *timed, *leaseTTL)
	case "killed":
		code = runKilled(server, strings.Split(*etcds, ","), *rounds, *seed)
	default:
		fmt.Fprintln(os.Stderr, "no command", os.Args[1])
	}
	server.Kill()
	if code == 0 {
		_ = os.RemoveAll(dir)
	} else {
		fmt.Println("data and log are kept in", dir)
	}
	os.Exit(code)
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
