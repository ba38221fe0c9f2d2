// The application of the table that uses etcd's Go client. ../../run describes its environment and its output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leaseSeconds = 15
	callInterval = 500 * time.Millisecond
	callTimeout  = 5 * time.Second
	setupTimeout = 120 * time.Second
)

func main() {
	stuck := time.AfterFunc(setupTimeout, func() { log.Fatal("the setup timed out") })
	prefix := os.Getenv("ETCD_PREFIX")
	client, err := connect()
	if err != nil {
		log.Fatalf("cannot connect: %v", err)
	}
	watch(client, "busy", "app/busy")
	watch(client, "quiet", prefix+"quiet")
	if err := holdLease(client, prefix+"lease"); err != nil {
		log.Fatalf("cannot hold a lease: %v", err)
	}
	stuck.Stop()
	report("ready")

	for range time.Tick(callInterval) {
		go call(client, "put", clientv3.OpPut(prefix+"data", "value"))
		go call(client, "get", clientv3.OpGet(prefix+"data"))
	}
}

// report prints one line, even if an error message has several.
func report(format string, arguments ...any) {
	fmt.Println(strings.ReplaceAll(fmt.Sprintf(format, arguments...), "\n", " "))
}

func connect() (*clientv3.Client, error) {
	config := clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","),
		Username:  os.Getenv("ETCD_USER"),
		Password:  os.Getenv("ETCD_PASSWORD"),
	}
	if strings.HasPrefix(config.Endpoints[0], "https:") {
		ca, err := os.ReadFile(os.Getenv("ETCD_CA"))
		if err != nil {
			return nil, err
		}
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(ca)
	}
	return clientv3.New(config)
}

// watch returns when the server has created the watch. The library resumes it, and closes the channel when it gives up.
func watch(client *clientv3.Client, name, key string) {
	responses := client.Watch(context.Background(), key)
	go func() {
		reason := "the channel was closed"
		for response := range responses {
			if err := response.Err(); err != nil {
				reason = err.Error()
			} else if len(response.Events) == 0 {
				report("unexpected %s no events at revision %d", name, response.Header.GetRevision())
			}
			for _, event := range response.Events {
				report("event %s %s", name, event.Kv.Value)
			}
		}
		report("lost %s %s", name, reason)
	}()
}

func holdLease(client *clientv3.Client, key string) error {
	ctx := context.Background()
	lease, err := client.Grant(ctx, leaseSeconds)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, key, "held", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	go func() {
		for range renewals {
		}
		report("lost lease the channel was closed")
	}()
	return nil
}

func call(client *clientv3.Client, name string, operation clientv3.Op) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	start := time.Now()
	outcome := "ok"
	if _, err := client.Do(ctx, operation); err != nil {
		outcome = "failed " + err.Error()
	}
	report("call %s %d %s", name, time.Since(start).Milliseconds(), outcome)
}
