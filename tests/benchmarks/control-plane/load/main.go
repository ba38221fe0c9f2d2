// Load is the workload of the control plane benchmark: simulated kubelets, and the users of the cluster.
//
// It has three stages: set-up, install and roll. After each, it prints its totals and waits for SIGUSR1, while the kubelets go on.
// Any error that a Kubernetes controller would not retry ends the process.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	pki := flag.String("pki", "", "directory with ca.crt, admin.crt and admin.key")
	server := flag.String("server", "", "URL of the API server")
	nodes := flag.Int("nodes", 100, "number of nodes")
	applications := flag.Int("applications", 100, "number of applications to install")
	rolls := flag.Int("rolls", 10, "number of applications that get a rolling update")
	pace := flag.Duration("pace", 1300*time.Millisecond, "time between two installations; a rolling update gets twice as much")
	flag.Parse()

	api := newClient(*server, *pki)
	cluster := &kubelets{api: api, nodes: *nodes}
	work := workload{api: api, kubelets: cluster, applications: *applications, pace: *pace}
	resume := make(chan os.Signal, 1)
	signal.Notify(resume, syscall.SIGUSR1)
	reportAndWait := func(stage string) {
		fmt.Printf("%s is complete: %d pods started, %d deleted, %d requests retried\n",
			stage, cluster.started.Load(), cluster.deleted.Load(), api.retries.Load())
		<-resume
	}

	work.setUp()
	reportAndWait("set-up")
	work.installAll()
	reportAndWait("install")
	work.rollFirst(*rolls)
	reportAndWait("roll")
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
