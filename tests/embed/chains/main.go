// Generates certificate chains, and prints the verdicts of etcd's TLS code on each as a line of JSON.
//
//	chains FOLDER FIRST_SEED COUNT
//
// A seed decides everything but the bits of the keys. The files of each chain are in FOLDER/SEED.
package main

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	folder, first, count := os.Args[1], must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3]))
	writePlainPair(folder)
	for seed := first; seed < first+count; seed++ {
		c := generate(seed, filepath.Join(folder, strconv.Itoa(seed)))
		client := transport.TLSInfo{
			CertFile: filepath.Join(folder, "chain.pem"), KeyFile: filepath.Join(folder, "key.pem"),
			TrustedCAFile: filepath.Join(c.folder, "ca.pem"), CRLFile: c.crl, ServerName: c.Host, SkipClientSANVerify: true,
		}
		peer := client
		peer.SkipClientSANVerify = !c.ChecksAddress
		if c.AllowedHost != "" {
			peer.AllowedHostnames = []string{c.AllowedHost}
		}
		c.Verdicts = map[string]string{
			"client port": text(c.accept(client)), "peer port": text(c.accept(peer)),
			"client dials": text(c.dial(client)), "peer dials": text(c.dial(peer)),
		}
		check(json.NewEncoder(os.Stdout).Encode(c))
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// presenting returns the settings of the side that has the chain. It checks nothing.
func (c *testCase) presenting() *tls.Config {
	return &tls.Config{
		InsecureSkipVerify:   true,
		MaxVersion:           map[string]uint16{"TLS1.2": tls.VersionTLS12, "TLS1.3": tls.VersionTLS13}[c.MaxVersion],
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.pair, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.pair, nil },
	}
}

func (c *testCase) accept(info transport.TLSInfo) error {
	if _, err := info.ServerConfig(); err != nil {
		return err
	}
	return exchange(must(transport.NewListener("127.0.0.1:0", "https", &info)), c.presenting())
}

func (c *testCase) dial(info transport.TLSInfo) error {
	config, err := info.ClientConfig()
	if err != nil {
		return err
	}
	return exchange(must(tls.Listen("tcp", "127.0.0.1:0", c.presenting())), config)
}

// exchange sends a byte from the listener to a client.
func exchange(listener net.Listener, config *tls.Config) error {
	defer listener.Close()
	go func() {
		if connection, err := listener.Accept(); err == nil {
			// The client reports a failure.
			_, _ = connection.Write([]byte("x"))
			connection.Close()
		}
	}()
	connection := tls.Client(must(net.Dial("tcp", listener.Addr().String())), config)
	defer connection.Close()
	check(connection.SetDeadline(time.Now().Add(time.Minute)))
	_, err := io.ReadFull(connection, make([]byte, 1))
	return err
}
