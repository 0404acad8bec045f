# The member m1 of a cluster with mutual TLS, as /etc/ringbolt/ringbolt.yaml.
#
# Make the certificates on one machine, and keep ca.key away from the members:
#   sh certificate.sh m1 192.0.2.1 127.0.0.1
#   sh certificate.sh m2 192.0.2.2 127.0.0.1
#   sh certificate.sh m3 192.0.2.3 127.0.0.1
#   sh certificate.sh root
# Then on each member, with its own name:
#   install -D -m 0640 -g ringbolt -t /etc/ringbolt/tls ca.crt m1.crt m1.key
#
# On m2 and m3, change the name, the address and the files, but not initial-cluster or allowed-cn.

name: m1
data-dir: /var/lib/ringbolt

listen-client-urls: https://192.0.2.1:2379,https://127.0.0.1:2379
advertise-client-urls: https://192.0.2.1:2379
listen-peer-urls: https://192.0.2.1:2380
initial-advertise-peer-urls: https://192.0.2.1:2380
listen-metrics-urls: http://192.0.2.1:2381

initial-cluster: m1=https://192.0.2.1:2380,m2=https://192.0.2.2:2380,m3=https://192.0.2.3:2380
# Give each cluster its own.
initial-cluster-token: first

client-transport-security:
  cert-file: /etc/ringbolt/tls/m1.crt
  key-file: /etc/ringbolt/tls/m1.key
  trusted-ca-file: /etc/ringbolt/tls/ca.crt
  client-cert-auth: true

peer-transport-security:
  cert-file: /etc/ringbolt/tls/m1.crt
  key-file: /etc/ringbolt/tls/m1.key
  trusted-ca-file: /etc/ringbolt/tls/ca.crt
  client-cert-auth: true
  # The clients' certificates are of the same CA, and must not open the peer port.
  allowed-cn: [m1, m2, m3]
