// One Go client sends bursts of large puts, while it keeps a lease alive on the same connection,
// and then watches them. Every put and event must arrive in time, and the lease must live.
//
//	uploads URL
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leaseSeconds = 5
	burstTimeout = 15 * time.Second
)

func main() {
	client, err := clientv3.NewFromURL(os.Args[1])
	check("connecting", err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	lease, err := client.Grant(ctx, leaseSeconds)
	check("granting a lease", err)
	_, err = client.KeepAlive(ctx, lease.ID)
	check("keeping it alive", err)
	for _, burst := range [][2]int{{20, 900_000}, {40, 1_400_000}, {300, 100_000}} {
		putAll(client, lease.ID, burst[0], burst[1])
	}
	_, err = client.Revoke(ctx, lease.ID)
	check("the lease after the puts", err)
}

func putAll(client *clientv3.Client, lease clientv3.LeaseID, count, size int) {
	ctx, cancel := context.WithTimeout(context.Background(), burstTimeout)
	defer cancel()
	what, began, values := fmt.Sprintf("%d puts of %d bytes", count, size), time.Now(), map[string]string{}
	before, err := client.Get(ctx, "upload/")
	check(what, err)
	var puts sync.WaitGroup
	for number := range count {
		key, value := fmt.Sprint("upload/", number), make([]byte, size)
		_, _ = rand.Read(value)
		values[key] = string(value)
		puts.Go(func() {
			_, err := client.Put(ctx, key, string(value), clientv3.WithLease(lease))
			check(what, err)
		})
	}
	puts.Wait()
	events := client.Watch(ctx, "upload/", clientv3.WithPrefix(), clientv3.WithRev(before.Header.Revision+1))
	for response := range events {
		for _, event := range response.Events {
			if values[string(event.Kv.Key)] != string(event.Kv.Value) {
				log.Fatalf("%s: %s has another value", what, event.Kv.Key)
			}
			delete(values, string(event.Kv.Key))
		}
		if len(values) == 0 {
			fmt.Printf("%s: %.1f s\n", what, time.Since(began).Seconds())
			return
		}
	}
	log.Fatalf("%s: %d events are missing", what, len(values))
}

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", what, err)
	}
}
