// Simulated kubelets. They send heartbeats, and report the status and the events of their pods, but run no containers.

package main

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	nodeLeases        = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	heartbeatInterval = 10 * time.Second
	// An unchanged node reports its status every five minutes.
	heartbeatsPerStatus   = 30
	parallelRegistrations = 10
)

type kubelets struct {
	api   *client
	nodes int
	// Counts of pods.
	started, deleted atomic.Int64
	events           atomic.Int64
}

// start returns when all nodes are registered.
func (k *kubelets) start() {
	for first := 0; first < k.nodes; first += parallelRegistrations {
		var group sync.WaitGroup
		for number := first; number < min(first+parallelRegistrations, k.nodes); number++ {
			group.Go(func() { k.register(number) })
		}
		group.Wait()
	}
	go k.runPods()
}

func (k *kubelets) register(number int) {
	name := fmt.Sprintf("node-%03d", number)
	k.api.create("/api/v1/nodes", node(name, number))
	k.api.create(nodeLeases, nodeLease(name, ""))
	go k.sendHeartbeats(name, number, k.api.get(nodeLeases+"/"+name))
}

// sendHeartbeats never returns. The heartbeats of the nodes are spread evenly over the interval.
func (k *kubelets) sendHeartbeats(name string, number int, lease message) {
	time.Sleep(heartbeatInterval * time.Duration(number) / time.Duration(k.nodes))
	path := nodeLeases + "/" + name
	ticks := time.Tick(heartbeatInterval)
	for beat := 0; ; beat++ {
		status, data := k.api.call("PUT", path, plainJSON, nodeLease(name, lease.resourceVersion()))
		if status == http.StatusConflict {
			// An earlier attempt has renewed the lease.
			lease = k.api.get(path)
		} else {
			lease = unwrap(data)
		}
		if beat%heartbeatsPerStatus == number%heartbeatsPerStatus {
			k.api.call("PATCH", "/api/v1/nodes/"+name+"/status", strategicPatch, object{"status": object{"conditions": nodeConditions()}})
		}
		<-ticks
	}
}

// runPods starts a goroutine for each scheduled pod, and tells it when the pod is terminating.
func (k *kubelets) runPods() {
	stopByUID := map[string]func(){}
	k.api.watch("/api/v1/pods?fieldSelector=spec.nodeName!%3D&", func(pod message) {
		if stopByUID[pod.uid()] == nil {
			stopped := make(chan struct{})
			go k.runPod(pod, len(stopByUID), stopped)
			stopByUID[pod.uid()] = sync.OnceFunc(func() { close(stopped) })
		}
		if pod.isTerminating() {
			stopByUID[pod.uid()]()
		}
	})
}

func (k *kubelets) runPod(pod message, number int, stopped <-chan struct{}) {
	base := "/api/v1/namespaces/" + pod.namespace()
	path := base + "/pods/" + pod.name()
	sendEvent := func(reason, text string) {
		k.api.create(base+"/events", podEvent(pod, k.events.Add(1), reason, text))
	}
	sendStatus := func(phase string, state object) {
		k.api.call("PATCH", path+"/status", strategicPatch, object{"status": podStatus(number, phase, state)})
	}

	sendStatus("Pending", object{"waiting": object{"reason": "ContainerCreating"}})
	sendEvent("Pulled", `Container image "registry.example/app" already present on machine`)
	sendEvent("Started", "Started container app")
	sendStatus("Running", object{"running": object{"startedAt": now()}})
	k.started.Add(1)

	<-stopped
	sendEvent("Killing", "Stopping container app")
	sendStatus("Succeeded", object{"terminated": object{"exitCode": 0, "reason": "Completed", "finishedAt": now()}})
	k.api.call("DELETE", path, plainJSON, object{"gracePeriodSeconds": 0})
	k.deleted.Add(1)
}
