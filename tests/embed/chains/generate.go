package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	random "math/rand"
	"os"
	"path/filepath"
	"slices"
	"time"
)

type testCase struct {
	Seed                          int
	Host, AllowedHost, MaxVersion string
	ChecksAddress, IsRevoked      bool
	Notes                         []string
	Verdicts                      map[string]string

	random      *random.Rand
	focus       string
	folder, crl string
	pair        tls.Certificate
}

type holder struct {
	template x509.Certificate
	key      crypto.Signer
	der      []byte
}

// varies decides whether to depart from a plain chain. Each case has one topic in which that is frequent.
func (c *testCase) varies(topic string) bool {
	return c.random.Intn(1000) < map[bool]int{true: 350, false: 5}[topic == c.focus]
}

func pick[T any](c *testCase, label string, choices ...T) T {
	choice := choices[c.random.Intn(len(choices))]
	c.Notes = append(c.Notes, fmt.Sprint(label, "=", choice))
	return choice
}

var rsaKeys = map[int]crypto.Signer{}

// newKey takes the size of a curve or of an RSA key, or 25519.
func newKey(size int) crypto.Signer {
	curves := map[int]elliptic.Curve{224: elliptic.P224(), 256: elliptic.P256(), 384: elliptic.P384(), 521: elliptic.P521()}
	if curve := curves[size]; curve != nil {
		return must(ecdsa.GenerateKey(curve, rand.Reader))
	}
	if size == 25519 {
		_, key, err := ed25519.GenerateKey(nil)
		return must(key, err)
	}
	if rsaKeys[size] == nil {
		rsaKeys[size] = must(rsa.GenerateKey(rand.Reader, size))
	}
	return rsaKeys[size]
}

func days(count int) time.Time {
	return time.Now().AddDate(0, 0, count)
}

// issue creates a certificate. Without an issuer it is self-signed, and without a key it gets a new one.
func (c *testCase) issue(name string, key crypto.Signer, issuer *holder) *holder {
	c.Notes = append(c.Notes, "|"+name)
	if key == nil && c.varies("algorithms") {
		key = newKey(pick(c, "key", 224, 384, 384, 521, 521, 1024, 2048, 2048, 3072, 4096, 25519, 25519))
	} else if key == nil {
		key = newKey(256)
	}
	own := &holder{key: key, template: x509.Certificate{
		Subject: pkix.Name{CommonName: name}, SerialNumber: big.NewInt(c.random.Int63()), NotBefore: days(-9), NotAfter: days(9),
		ExtraExtensions: c.extensions(name != "leaf"),
	}}
	if issuer == nil {
		issuer = own
	}
	if c.varies("dates") {
		span := pick(c, "days", [2]int{-9, -2}, [2]int{2, 9}, [2]int{-25000, 9}, [2]int{-9, 20000}, [2]int{-9, 2000000})
		own.template.NotBefore, own.template.NotAfter = days(span[0]), days(span[1])
	}
	if c.varies("algorithms") {
		switch key := issuer.key.(type) {
		case *ecdsa.PrivateKey:
			own.template.SignatureAlgorithm = pick(c, "signature", x509.ECDSAWithSHA1, x509.ECDSAWithSHA256, x509.ECDSAWithSHA384, x509.ECDSAWithSHA512)
		case *rsa.PrivateKey:
			all := []x509.SignatureAlgorithm{x509.SHA1WithRSA, x509.SHA384WithRSA, x509.SHA512WithRSA, x509.SHA256WithRSAPSS, x509.SHA384WithRSAPSS}
			if key.Size() > 128 {
				all = append(all, x509.SHA512WithRSAPSS)
			}
			own.template.SignatureAlgorithm = pick(c, "signature", all...)
		}
	}
	own.der = must(x509.CreateCertificate(rand.Reader, &own.template, &issuer.template, key.Public(), issuer.key))
	if signer, isEC := issuer.key.(*ecdsa.PrivateKey); isEC && c.varies("encoding") {
		own.der = rewrite(own.der, signer, pick(c, "encoding", "v1", "v1", "null", "null", "forged"))
	}
	return own
}

// rewrite signs a certificate again in a form that Go does not write.
func rewrite(certificate []byte, signer *ecdsa.PrivateKey, form string) []byte {
	var outer, fields []asn1.RawValue
	must(asn1.Unmarshal(certificate, &outer))
	must(asn1.Unmarshal(outer[0].FullBytes, &fields))
	algorithm := der(sequence, oid(1, 2, 840, 10045, 4, 3, 2), map[string][]byte{"null": asn1.NullBytes}[form])
	fields[2].FullBytes = algorithm
	if form == "v1" {
		fields = fields[1:7]
	}
	signed := must(asn1.Marshal(fields))
	hash := sha256.Sum256(signed)
	if form == "forged" {
		hash[0]++
	}
	return der(sequence, signed, algorithm, der(0x03, []byte{0}, must(ecdsa.SignASN1(rand.Reader, signer, hash[:]))))
}

func generate(seed int, folder string) *testCase {
	c := &testCase{Seed: seed, random: random.New(random.NewSource(int64(seed))), folder: folder}
	c.focus = pick(c, "focus", "algorithms", "dates", "encoding", "usages", "extensions", "names", "names",
		"constraints", "constraints", "policies", "policies", "bundles", "bundles", "revocation")
	c.MaxVersion = pick(c, "version", "TLS1.2", "TLS1.3", "TLS1.3")
	cas := []*holder{c.issue("root", nil, nil)}
	for level := range pick(c, "intermediates", 0, 0, 1, 1, 1, 2, 2, 3, 7) {
		name := fmt.Sprint("ca", level)
		if c.random.Intn(10) == 0 {
			name = cas[level].template.Subject.CommonName
		}
		cas = append(cas, c.issue(name, nil, cas[level]))
	}
	leaf := c.issue("leaf", nil, cas[len(cas)-1])
	sent, trusted := c.bundles(leaf, cas)
	c.pair = writePair(folder, append([]*holder{leaf}, sent...))
	writeCertificates(filepath.Join(folder, "ca.pem"), trusted)
	if c.focus == "revocation" {
		all := append([]*holder{leaf}, cas...)
		revoked := all[c.random.Intn(len(all))]
		c.IsRevoked, c.crl = revoked == leaf || slices.Contains(sent, revoked), filepath.Join(folder, "crl")
		issuer := cas[c.random.Intn(len(cas))]
		issuer.template.KeyUsage, issuer.template.SubjectKeyId = x509.KeyUsageCRLSign, []byte{1}
		list := x509.RevocationList{Number: big.NewInt(1), ThisUpdate: days(-9), NextUpdate: days(pick(c, "next update", -2, 9)),
			RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: revoked.template.SerialNumber, RevocationTime: days(-9)}}}
		check(os.WriteFile(c.crl, must(x509.CreateRevocationList(rand.Reader, &list, &issuer.template, issuer.key)), 0o600))
	}
	return c
}

// bundles returns the certificates that follow the leaf, and those of the CA file.
func (c *testCase) bundles(leaf *holder, cas []*holder) (sent, trusted []*holder) {
	sent, trusted = slices.Clone(cas[1:]), []*holder{cas[0]}
	isFocus := c.focus == "bundles"
	if !isFocus && c.random.Intn(5) > 0 {
		slices.Reverse(sent)
		return sent, trusted
	}
	if isFocus {
		c.focus = "dates"
	}
	for range 1 + c.random.Intn(3) {
		ca := cas[c.random.Intn(len(cas))]
		name := ca.template.Subject.CommonName
		switch pick(c, "bundle", "send", "drop", "trust", "trust only", "pin", "new key", "same key", "cross-sign", "loop", "distrust") {
		case "send":
			sent = append(sent, ca)
		case "drop":
			sent = slices.DeleteFunc(sent, func(other *holder) bool { return other == ca })
		case "trust":
			trusted = append(trusted, ca)
		case "trust only":
			trusted = []*holder{ca}
		case "pin":
			trusted = []*holder{leaf}
		case "new key":
			trusted = append(trusted, c.issue(name, nil, nil))
		case "same key":
			trusted = append(trusted, c.issue(name, ca.key, nil))
		case "cross-sign":
			other := c.issue("other", nil, nil)
			sent, trusted = append(sent, c.issue(name, ca.key, other)), append(trusted[c.random.Intn(2):], other)
		case "loop":
			sent = append(sent, c.issue("root", cas[0].key, ca))
		case "distrust":
			sent, trusted = append(sent, trusted...), []*holder{c.issue("root", nil, nil)}
		}
	}
	for _, list := range [][]*holder{sent, trusted} {
		c.random.Shuffle(len(list), func(a, b int) { list[a], list[b] = list[b], list[a] })
	}
	return sent, trusted
}

// writePlainPair writes the certificate of the side that verifies.
func writePlainPair(folder string) {
	key, template := newKey(256), &x509.Certificate{NotBefore: days(-9), NotAfter: days(9)}
	writePair(folder, []*holder{{key: key, der: must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))}})
}

func writePair(folder string, chain []*holder) tls.Certificate {
	check(os.MkdirAll(folder, 0o700))
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(chain[0].key))})
	check(os.WriteFile(filepath.Join(folder, "key.pem"), key, 0o600))
	return tls.Certificate{PrivateKey: chain[0].key, Certificate: writeCertificates(filepath.Join(folder, "chain.pem"), chain)}
}

func writeCertificates(path string, list []*holder) (ders [][]byte) {
	var content []byte
	for _, one := range list {
		ders = append(ders, one.der)
		content = append(content, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: one.der})...)
	}
	check(os.WriteFile(path, content, 0o600))
	return ders
}
