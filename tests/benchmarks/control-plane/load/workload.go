// The users of the cluster. They install and update applications at a fixed pace, and read objects in between.

package main

import (
	"fmt"
	"log"
	"sync/atomic"
	"time"
)

const (
	namespaces = 10
	crds       = 6
	// Pods and custom resources of an application.
	replicas             = 20
	thingsPerApplication = 2
	// A slow cluster delays the work, so that no backlog builds up.
	maxStepsAhead = 3
	podTimeout    = 5 * time.Minute
)

type workload struct {
	api          *client
	kubelets     *kubelets
	applications int
	pace         time.Duration
}

func namespace(number int) string { return fmt.Sprint("team-", number%namespaces) }
func corePath(number int) string  { return "/api/v1/namespaces/" + namespace(number) }

func deploymentsPath(number int) string {
	return "/apis/apps/v1/namespaces/" + namespace(number) + "/deployments"
}

func thingsPath(number int) string {
	return fmt.Sprintf("/apis/example.com/v1/namespaces/%s/thing%ds", namespace(number), number%crds)
}

func (w workload) setUp() {
	for number := range namespaces {
		w.api.create("/api/v1/namespaces", object{"metadata": object{"name": namespace(number)}})
	}
	w.kubelets.start()
	for number := range crds {
		w.api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition(number))
	}
}

func (w workload) installAll() {
	w.runSteps(w.applications, w.pace, func(app int) {
		w.api.create(corePath(app)+"/secrets", helmRelease(app, 1))
		w.api.create(corePath(app)+"/secrets", tlsSecret(app))
		w.api.create(corePath(app)+"/configmaps", configMap(app))
		w.api.create(corePath(app)+"/services", service(app))
		w.api.create(deploymentsPath(app), deployment(app))
		for number := thingsPerApplication * app; number < thingsPerApplication*(app+1); number++ {
			w.api.create(thingsPath(number), thing(number))
		}
		w.sendOtherRequests(app, app+1)
	})
}

// rollFirst gives the first applications a new image, and waits until their pods are replaced.
func (w workload) rollFirst(count int) {
	pod := object{"spec": object{"containers": list{object{"name": "app", "image": "registry.example/app:v2"}}}}
	w.runSteps(count, 2*w.pace, func(app int) {
		w.api.create(corePath(app)+"/secrets", helmRelease(app, 2))
		w.api.call("PATCH", deploymentsPath(app)+"/"+appName(app), strategicPatch, object{"spec": object{"template": pod}})
		w.sendOtherRequests(w.applications+app, w.applications)
	})
	awaitPods("deleted", &w.kubelets.deleted, count*replicas)
}

// sendOtherRequests acts as operators, people and scripts. Events have no watch cache, so their lists reach etcd.
func (w workload) sendOtherRequests(step, installed int) {
	for n := range 3 {
		number := (step*7 + n) % (thingsPerApplication * installed)
		status := object{"observed": step, "message": randomHex(step, 400)}
		w.api.call("PATCH", fmt.Sprintf("%s/thing-%d/status", thingsPath(number), number), mergePatch, object{"status": status})
		app := (step*3 + n) % installed
		w.api.get(corePath(app) + "/secrets/" + appName(app) + "-tls")
	}
	switch base := corePath(step / 5); step % 5 {
	case 0:
		w.api.list(base + "/pods?")
	case 1:
		w.api.list(base + "/events?")
	case 2:
		w.api.list(base + "/secrets?labelSelector=owner%3Dhelm&")
	}
	if step%40 == 33 {
		w.api.list("/api/v1/events?")
		w.api.list("/api/v1/pods?")
	}
}

// runSteps calls step at a fixed pace. Each step starts the pods of one application. It returns when all pods run.
func (w workload) runSteps(count int, pace time.Duration, step func(int)) {
	started := &w.kubelets.started
	before := int(started.Load())
	begin := time.Now()
	for number := range count {
		time.Sleep(time.Until(begin.Add(time.Duration(number) * pace)))
		awaitPods("started", started, before+(number-maxStepsAhead)*replicas)
		step(number)
	}
	awaitPods("started", started, before+count*replicas)
}

func awaitPods(state string, pods *atomic.Int64, wanted int) {
	deadline := time.Now().Add(podTimeout)
	for pods.Load() < int64(wanted) {
		if time.Now().After(deadline) {
			log.Fatalf("only %d of %d pods were %s after %v", pods.Load(), wanted, state, podTimeout)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
