package main

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Extensions are encoded here, because Go refuses to write many that it reads.

const sequence = 0x30

var hosts = []string{"etcd-0.corp.test", "ETCD-0.Corp.Test", "etcd-0.corp.test.", "etcd_0.corp.test", "etcd-.corp.test", "-etcd.corp.test",
	"a.b.corp.test", "corp.test", "evilcorp.test", "etcd-0.etcd", "etcd", "etcd.10", "127.0.0.1", "10.1.2.3", "::1"}

var patterns = []string{"*.corp.test", "*.etcd", "*", "*.*.corp.test", "etcd-*.corp.test", "*.corp.test.", "a..corp.test", "corp.test:2379", "", "a b"}

var otherNames = []string{"ip 10.1.2.3", "ip ::1", "ip ::ffff:127.0.0.1", "email etcd@corp.test", "email Etcd@a.CORP.test", "email nobody",
	"uri spiffe://corp.test/etcd", "uri https://me@a.corp.test:8/x", "uri urn:uuid:1", "uri https://10.1.2.3/", "dir x", "dns é.test"}

var subtrees = []string{"dns corp.test", "dns .corp.test", "dns CORP.test", "dns test", "dns etcd-0.corp.test", "dns other.test", "dns ",
	"dns corp.test.", "net 127.0.0.0/8", "net 10.0.0.0/8", "net 0.0.0.0/0", "net ::/64", "email corp.test", "email .corp.test",
	"email etcd@corp.test", "uri corp.test", "uri .corp.test", "dir x"}

func der(tag byte, parts ...[]byte) []byte {
	encoded := must(asn1.Marshal(slices.Concat(parts...)))
	encoded[0] = tag
	return encoded
}

func oid(arcs ...int) []byte {
	return must(asn1.Marshal(asn1.ObjectIdentifier(arcs)))
}

// policy returns anyPolicy for 0.
func policy(number int) []byte {
	return map[bool][]byte{true: oid(2, 5, 29, 32, 0), false: oid(1, 3, 6, 1, 4, 1, 32473, number)}[number == 0]
}

func generalName(name string) []byte {
	kind, value, _ := strings.Cut(name, " ")
	switch kind {
	case "ip":
		return der(0x87, netip.MustParseAddr(value).AsSlice())
	case "net":
		prefix := netip.MustParsePrefix(value)
		return der(0x87, prefix.Addr().AsSlice(), net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen()))
	case "dir":
		return der(0xa4, must(asn1.Marshal(pkix.Name{CommonName: value}.ToRDNSequence())))
	}
	return der(map[string]byte{"email": 0x81, "dns": 0x82, "uri": 0x86}[kind], []byte(value))
}

// leafNames chooses the leaf's SANs, and the host that is dialled.
func (c *testCase) leafNames() []string {
	names := []string{"dns " + hosts[0], "ip 127.0.0.1"}
	c.Host = pick(c, "host", hosts[0], "127.0.0.1")
	if c.focus == "names" || c.varies("constraints") {
		c.Host = pick(c, "host", hosts...)
		names = []string{"dns " + pick(c, "san", c.Host, hosts[0], patterns[0], pick(c, "pattern", patterns...)), "ip 127.0.0.1"}
		names = names[:pick(c, "sans", 0, 1, 2, 2, 2, 2)]
	}
	for c.varies("names") || c.varies("constraints") {
		names = append(names, pick(c, "san", otherNames...))
	}
	if c.varies("names") {
		c.AllowedHost = pick(c, "allowed", c.Host, hosts[0], patterns[0], "[::1]")
	}
	// The check of a peer's address would look up host names.
	c.ChecksAddress = slices.Contains(names, "ip 127.0.0.1") || !slices.ContainsFunc(names, func(name string) bool { return name[:3] == "dns" })
	return names
}

func (c *testCase) extensions(isCA bool) (all []pkix.Extension) {
	add := func(arc int, value []byte) {
		all = append(all, pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, arc}, Critical: c.random.Intn(2) == 0, Value: value})
	}
	small := func(tag byte, label string) []byte { return der(tag, []byte{pick[byte](c, label, 0, 0, 1, 2, 3)}) }
	var names []string
	if !isCA {
		names = c.leafNames()
	} else if c.varies("constraints") && c.varies("constraints") {
		names = []string{"dns " + pick(c, "san", hosts...)}
	}
	if len(names) > 0 {
		add(17, der(sequence, each(names, generalName)))
	}
	basic, yes := map[bool]string{true: "ca", false: "none"}[isCA], []byte{0x01, 1, 0xff}
	if c.varies("extensions") {
		basic = pick(c, "basic", "none", "leaf", "ca", "limited", "limited", "limited")
	}
	switch basic {
	case "leaf":
		add(19, der(sequence))
	case "ca":
		add(19, der(sequence, yes))
	case "limited":
		add(19, der(sequence, yes, small(0x02, "path length")))
	}
	if c.varies("usages") {
		add(15, der(0x03, pick(c, "key usage", []byte{7, 0x80}, []byte{1, 0x86}, []byte{2, 0x04}, []byte{0, 0x06, 0}, []byte{0})))
	}
	if c.varies("usages") {
		purpose := func(number int) []byte {
			return map[bool][]byte{true: oid(2, 5, 29, 37, 0), false: oid(1, 3, 6, 1, 5, 5, 7, 3, number)}[number == 0]
		}
		add(37, der(sequence, each(pick(c, "purposes", []int{1}, []int{2}, []int{1, 2}, []int{3, 0}, []int{99}, []int{2, 99, 1}, nil), purpose)))
	}
	if c.varies("extensions") {
		points := der(sequence, der(sequence, der(0xa0, der(0xa0, generalName("uri http://ca.test/crl")))))
		values := map[int][]byte{18: der(sequence, generalName("dns ca.test")), 19: der(sequence, yes), 31: points, 37: asn1.NullBytes, 99: asn1.NullBytes}
		arc := pick(c, "extension", 18, 19, 31, 31, 37, 99, 99)
		add(arc, values[arc])
	}
	if c.varies("constraints") {
		var lists []byte
		for _, tag := range pick(c, "lists", []byte{0xa0}, []byte{0xa1}, []byte{0xa0, 0xa1}) {
			chosen := []string{pick(c, "subtree", subtrees...), pick(c, "subtree", subtrees...)}[:1+c.random.Intn(2)]
			lists = append(lists, der(tag, each(chosen, func(name string) []byte { return der(sequence, generalName(name)) }))...)
		}
		add(30, der(sequence, lists))
	}
	if c.focus == "policies" && c.random.Intn(10) > 0 {
		numbers := pick(c, "policies", []int{0}, []int{1}, []int{2}, []int{1, 2}, []int{0, 1})
		add(32, der(sequence, each(numbers, func(number int) []byte { return der(sequence, policy(number)) })))
	}
	if c.varies("policies") {
		add(33, der(sequence, der(sequence, each(pick(c, "mapping", []int{1, 2}, []int{1, 2}, []int{2, 1}, []int{1, 3}, []int{0, 1}), policy))))
	}
	if c.varies("policies") || c.varies("policies") {
		add(36, der(sequence, each(pick(c, "limits", []byte{0x80}, []byte{0x81}, []byte{0x80, 0x81}), func(tag byte) []byte { return small(tag, "limit") })))
	}
	if c.varies("policies") {
		add(54, small(0x02, "inhibit any"))
	}
	return all
}

func each[T any](items []T, encode func(T) []byte) (all []byte) {
	for _, item := range items {
		all = append(all, encode(item)...)
	}
	return all
}
