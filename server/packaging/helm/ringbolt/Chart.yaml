apiVersion: v2
name: ringbolt
description: A key-value server that speaks the etcd v3 API, with continuous backups
type: application
version: 0.6.0
# The tag of the image: etcd's version, then Ringbolt's.
appVersion: 3.7.3-ringbolt.0.6.0
