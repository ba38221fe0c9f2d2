# A copy of the first released chart, whose faults the tests must detect. Do not change it.
apiVersion: v2
name: retcd
description: etcd, written in Rust, with one, three or five members
type: application
version: 0.1.0
appVersion: "3.5.37-retcd0.1"
