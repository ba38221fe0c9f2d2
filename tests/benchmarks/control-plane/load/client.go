// A small client of the Kubernetes API. It sends JSON, and accepts protobuf, as the real components do.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"sync/atomic"
	"time"
)

// Media types.
const (
	plainJSON      = "application/json"
	protobuf       = "application/vnd.kubernetes.protobuf"
	strategicPatch = "application/strategic-merge-patch+json"
	mergePatch     = "application/merge-patch+json"
)

const (
	maxAttempts    = 120
	retryDelay     = 250 * time.Millisecond
	requestTimeout = 30 * time.Second
)

type client struct {
	http    *http.Client
	server  string
	retries atomic.Int64
}

func newClient(server, pki string) *client {
	certificate := must(tls.LoadX509KeyPair(pki+"/admin.crt", pki+"/admin.key"))
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(must(os.ReadFile(pki + "/ca.crt"))) {
		log.Fatalf("%s/ca.crt has no certificate", pki)
	}
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}}
	transport := &http.Transport{ForceAttemptHTTP2: true, DisableCompression: true, TLSClientConfig: config}
	return &client{http: &http.Client{Transport: transport}, server: server}
}

// send makes one attempt, and returns the status and the body of the response.
func (c *client) send(method, path, mediaType string, body object) (int, []byte, error) {
	var data []byte
	if body != nil {
		data = must(json.Marshal(body))
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	request := must(http.NewRequestWithContext(ctx, method, c.server+path, bytes.NewReader(data)))
	request.Header.Set("Content-Type", mediaType)
	request.Header.Set("Accept", protobuf+", "+plainJSON)
	response, err := c.http.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	data, err = io.ReadAll(response.Body)
	return response.StatusCode, data, err
}

// call retries after temporary errors. It returns a success, or a status that the retry of an applied write can get:
// 409, and 404 for a DELETE.
func (c *client) call(method, path, mediaType string, body object) (int, []byte) {
	for range maxAttempts {
		status, data, err := c.send(method, path, mediaType, body)
		// The API server does not serve a new custom resource at once.
		isEarly := status == http.StatusNotFound && method == "POST"
		switch {
		case err != nil || status == http.StatusTooManyRequests || status >= 500 || isEarly:
			c.retries.Add(1)
			log.Printf("%s %s: %d %.200q %v", method, path, status, data, err)
			time.Sleep(retryDelay)
		case status < 300 || status == http.StatusConflict || (status == http.StatusNotFound && method == "DELETE"):
			return status, data
		default:
			log.Fatalf("%s %s: %d %q", method, path, status, data)
		}
	}
	log.Fatalf("%s %s failed %d times", method, path, maxAttempts)
	return 0, nil
}

func (c *client) create(path string, body object) {
	c.call("POST", path, plainJSON, body)
}

func (c *client) get(path string) message {
	_, data := c.call("GET", path, plainJSON, nil)
	return unwrap(data)
}

// list reads all pages of a collection, as kubectl does. The path ends with ? or &.
func (c *client) list(path string) {
	token := c.get(path + "limit=500").continueToken()
	for token != "" {
		token = c.get(path + "limit=500&continue=" + token).continueToken()
	}
}

// watch calls handle for each new or changed object of a collection. It reconnects as a reflector does. The path ends with ? or &.
func (c *client) watch(path string, handle func(message)) {
	version := ""
	for range maxAttempts {
		var err error
		version, err = c.watchFrom(path, version, handle)
		c.retries.Add(1)
		log.Printf("watch %s: %v", path, err)
		time.Sleep(retryDelay)
	}
	log.Fatalf("watch %s failed %d times", path, maxAttempts)
}

// watchFrom reads one stream. It returns the resource version at which to resume, and why the stream ended.
func (c *client) watchFrom(path, version string, handle func(message)) (string, error) {
	request := must(http.NewRequest("GET", c.server+path+"watch=1&allowWatchBookmarks=true&resourceVersion="+version, nil))
	request.Header.Set("Accept", protobuf)
	response, err := c.http.Do(request)
	if err != nil {
		return version, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return version, fmt.Errorf("status %s", response.Status)
	}
	reader := bufio.NewReader(response.Body)
	for {
		var length uint32
		if err := binary.Read(reader, binary.BigEndian, &length); err != nil {
			return version, err
		}
		event := make(message, length)
		if _, err := io.ReadFull(reader, event); err != nil {
			return version, err
		}
		switch event.eventType() {
		case "ERROR":
			return "", fmt.Errorf("error event %q", event.eventObject())
		case "ADDED", "MODIFIED":
			handle(event.eventObject())
		}
		version = event.eventObject().resourceVersion()
	}
}
