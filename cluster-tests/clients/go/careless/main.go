// A client with the usual mistakes, which the laboratory must point out: one endpoint, no pings, and a watch that needs no leader.
package main

import (
	"context"
	"log"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	first, _, _ := strings.Cut(os.Getenv("ETCDCTL_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{first}})
	if err != nil {
		log.Fatal(err)
	}
	// Nobody renews it, so it expires.
	if _, err := client.Grant(context.Background(), 2); err != nil {
		log.Fatal(err)
	}
	log.Println("careless is watching")
	for changes := range client.Watch(context.Background(), "service/config/", clientv3.WithPrefix()) {
		log.Println(changes.Events)
	}
}
