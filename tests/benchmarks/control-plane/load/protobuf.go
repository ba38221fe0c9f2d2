// Reads a few fields of Kubernetes' protobuf messages, so that the program needs no dependencies.

package main

import (
	"bytes"
	"encoding/binary"
)

type message []byte

// field returns a length-delimited field by its path of field numbers, or nil. All other fields of these messages are varints.
func (m message) field(path ...uint64) message {
	const lengthDelimited = 2
	if len(path) == 0 {
		return m
	}
	for len(m) > 0 {
		tag, tagBytes := binary.Uvarint(m)
		value, valueBytes := binary.Uvarint(m[tagBytes:])
		m = m[tagBytes+valueBytes:]
		if tag&7 != lengthDelimited {
			continue
		}
		if tag>>3 == path[0] {
			return m[:value].field(path[1:]...)
		}
		m = m[value:]
	}
	return nil
}

// unwrap removes the magic number and the runtime.Unknown around an object.
func unwrap(data []byte) message {
	return message(bytes.TrimPrefix(data, []byte("k8s\x00"))).field(2)
}

// Fields of any object.

func (m message) name() string            { return string(m.field(1, 1)) }
func (m message) namespace() string       { return string(m.field(1, 3)) }
func (m message) uid() string             { return string(m.field(1, 5)) }
func (m message) resourceVersion() string { return string(m.field(1, 6)) }
func (m message) isTerminating() bool     { return m.field(1, 9) != nil }

// Fields of a pod, a list and a watch event.

func (m message) nodeName() string      { return string(m.field(2, 10)) }
func (m message) continueToken() string { return string(m.field(1, 3)) }
func (m message) eventType() string     { return string(m.field(1)) }
func (m message) eventObject() message  { return unwrap(m.field(2, 1)) }
