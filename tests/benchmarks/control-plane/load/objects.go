// The objects that the kubelets and the users send. Their sizes are the same in each run.

package main

import (
	"encoding/hex"
	"fmt"
	"math/rand"
	"strings"
	"time"
)

// JSON values.
type (
	object = map[string]any
	list   = []any
)

func randomBytes(seed, size int) []byte {
	data := make([]byte, size)
	must(rand.New(rand.NewSource(int64(seed))).Read(data))
	return data
}

func randomHex(seed, size int) string { return hex.EncodeToString(randomBytes(seed, size/2)) }
func now() string                     { return time.Now().UTC().Format(time.RFC3339) }
func appName(app int) string          { return fmt.Sprint("app-", app) }

func conditionStatus(isTrue bool) string {
	if isTrue {
		return "True"
	}
	return "False"
}

func node(name string, number int) object {
	var images list
	for n := range 30 {
		image := fmt.Sprint("registry.example/platform/service-", n)
		images = append(images, object{"names": list{image + "@sha256:" + randomHex(n, 64), image + ":v1.2.3"}, "sizeBytes": 50000000 + n})
	}
	labels := object{
		"kubernetes.io/hostname":           name,
		"kubernetes.io/os":                 "linux",
		"kubernetes.io/arch":               "amd64",
		"topology.kubernetes.io/zone":      fmt.Sprint("zone-", number%3),
		"node.kubernetes.io/instance-type": "large",
	}
	capacity := object{"cpu": "32", "memory": "128Gi", "pods": "110", "ephemeral-storage": "200Gi"}
	status := object{
		"capacity":    capacity,
		"allocatable": capacity,
		"images":      images,
		"conditions":  nodeConditions(),
		"addresses":   list{object{"type": "InternalIP", "address": fmt.Sprintf("10.1.%d.%d", number/250, number%250+1)}},
		"nodeInfo": object{
			"kubeletVersion": "v1.34.3", "operatingSystem": "linux", "architecture": "amd64",
			"machineID": randomHex(number, 32), "bootID": randomHex(-number, 32),
		},
	}
	return object{"metadata": object{"name": name, "labels": labels}, "status": status}
}

func nodeConditions() list {
	var conditions list
	for _, kind := range []string{"MemoryPressure", "DiskPressure", "PIDPressure", "Ready"} {
		conditions = append(conditions, object{
			"type": kind, "status": conditionStatus(kind == "Ready"), "lastHeartbeatTime": now(),
			"reason": "Kubelet" + kind, "message": "the kubelet reports this condition",
		})
	}
	return conditions
}

func nodeLease(name, version string) object {
	renewed := time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")
	return object{
		"metadata": object{"name": name, "resourceVersion": version},
		"spec":     object{"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed},
	}
}

func podEvent(pod message, number int64, reason, text string) object {
	return object{
		"metadata": object{"name": fmt.Sprintf("%s.%x", pod.name(), number)},
		"involvedObject": object{
			"kind": "Pod", "apiVersion": "v1", "fieldPath": "spec.containers{app}",
			"namespace": pod.namespace(), "name": pod.name(), "uid": pod.uid(),
		},
		"reason": reason, "message": text, "type": "Normal", "count": 1, "firstTimestamp": now(), "lastTimestamp": now(),
		"source":             object{"component": "kubelet", "host": pod.nodeName()},
		"reportingComponent": "kubelet",
		"reportingInstance":  pod.nodeName(),
	}
}

func podStatus(number int, phase string, state object) object {
	ready := phase == "Running"
	var conditions list
	for _, kind := range []string{"PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady"} {
		status := conditionStatus(ready || kind == "Initialized")
		conditions = append(conditions, object{"type": kind, "status": status, "lastTransitionTime": now()})
	}
	container := object{
		"name": "app", "state": state, "ready": ready, "started": ready, "restartCount": 0,
		"image":       "registry.example/app:v1",
		"imageID":     "registry.example/app@sha256:" + randomHex(1, 64),
		"containerID": "containerd://" + randomHex(number, 64),
	}
	status := object{"phase": phase, "conditions": conditions, "hostIP": "10.1.0.1", "startTime": now(), "containerStatuses": list{container}}
	if ready {
		address := fmt.Sprintf("10.244.%d.%d", number/250, number%250+1)
		status["podIP"] = address
		status["podIPs"] = list{object{"ip": address}}
	}
	return status
}

// definition returns a CRD with a schema of 30 to 180 kB.
func definition(number int) object {
	description := strings.Repeat("Explains what this field of the resource does. ", 12)
	fields := object{}
	for n := range 50 * (number + 1) {
		fields[fmt.Sprint("field", n)] = object{"type": "string", "description": description}
	}
	properties := object{
		"spec":   object{"type": "object", "properties": fields},
		"status": object{"type": "object", "x-kubernetes-preserve-unknown-fields": true},
	}
	version := object{
		"name": "v1", "served": true, "storage": true, "subresources": object{"status": object{}},
		"schema": object{"openAPIV3Schema": object{"type": "object", "properties": properties}},
	}
	plural := fmt.Sprintf("thing%ds", number)
	names := object{"plural": plural, "kind": fmt.Sprint("Thing", number)}
	return object{
		"metadata": object{"name": plural + ".example.com"},
		"spec":     object{"group": "example.com", "scope": "Namespaced", "names": names, "versions": list{version}},
	}
}

// thing returns a custom resource.
func thing(number int) object {
	spec := object{}
	for n := range 30 {
		spec[fmt.Sprint("field", n)] = randomHex(number+n, 80)
	}
	metadata := object{"name": fmt.Sprint("thing-", number)}
	return object{"apiVersion": "example.com/v1", "kind": fmt.Sprint("Thing", number%crds), "metadata": metadata, "spec": spec}
}

// helmRelease returns the Secret in which Helm stores a release.
func helmRelease(app, version int) object {
	sizes := []int{20_000, 20_000, 40_000, 60_000, 200_000}
	return object{
		"metadata": object{"name": fmt.Sprintf("release.%s.v%d", appName(app), version), "labels": object{"owner": "helm"}},
		"data":     object{"release": randomBytes(app+1000*version, sizes[app%len(sizes)])},
	}
}

func tlsSecret(app int) object {
	data := object{"tls.crt": randomBytes(app, 3500), "tls.key": randomBytes(-app, 1700)}
	return object{"metadata": object{"name": appName(app) + "-tls"}, "data": data}
}

func configMap(app int) object {
	return object{"metadata": object{"name": appName(app)}, "data": object{"config.yaml": randomHex(app, 4000)}}
}

func appSelector(app int) object { return object{"app.kubernetes.io/name": appName(app)} }

func appLabels(app int) object {
	labels := appSelector(app)
	labels["app.kubernetes.io/part-of"] = namespace(app)
	labels["app.kubernetes.io/managed-by"] = "Helm"
	labels["app.kubernetes.io/version"] = "1.2.3"
	return labels
}

func service(app int) object {
	return object{
		"metadata": object{"name": appName(app), "labels": appLabels(app)},
		"spec":     object{"selector": appSelector(app), "ports": list{object{"name": "http", "port": 80, "targetPort": 8080}}},
	}
}

func deployment(app int) object {
	name := appName(app)
	var env list
	for n := range 10 {
		env = append(env, object{"name": fmt.Sprint("SETTING_", n), "value": randomHex(n, 60)})
	}
	container := object{
		"name":           "app",
		"image":          "registry.example/app:v1",
		"env":            env,
		"ports":          list{object{"name": "http", "containerPort": 8080}},
		"readinessProbe": object{"httpGet": object{"path": "/ready", "port": 8080}},
		"resources":      object{"requests": object{"cpu": "100m", "memory": "128Mi"}, "limits": object{"memory": "256Mi"}},
		"volumeMounts":   list{object{"name": "config", "mountPath": "/etc/app"}, object{"name": "tls", "mountPath": "/etc/tls"}},
	}
	volumes := list{
		object{"name": "config", "configMap": object{"name": name}},
		object{"name": "tls", "secret": object{"secretName": name + "-tls"}},
	}
	annotations := object{"checksum/config": randomHex(app, 64), "prometheus.io/scrape": "true"}
	template := object{
		"metadata": object{"labels": appLabels(app), "annotations": annotations},
		"spec":     object{"volumes": volumes, "containers": list{container}},
	}
	return object{
		"metadata": object{"name": name, "labels": appLabels(app)},
		"spec":     object{"replicas": replicas, "selector": object{"matchLabels": appSelector(app)}, "template": template},
	}
}
