#!/usr/bin/env perl
# A name server on 127.0.0.1:53 for a new network namespace, whose loopback interface it also brings up.
#   name-server.pl NAME...   these names have the address 127.0.0.1, and no others exist
use strict;
use warnings;
use IO::Socket::INET;

use constant { SIOCSIFFLAGS => 0x8914, IFF_UP => 1, TYPE_A => 1, ANSWER => 0x8580, NXDOMAIN => 3 };

my $request = pack 'a16 s x22', 'lo', IFF_UP;
ioctl(IO::Socket::INET->new(Proto => 'udp'), SIOCSIFFLAGS, $request) or die "cannot bring up lo: $!";
my $socket = IO::Socket::INET->new(LocalAddr => '127.0.0.1:53', Proto => 'udp') or die "cannot listen: $!";
$| = 1;
print "listening\n";

while (defined $socket->recv(my $query, 512)) {
    my ($id, $labels, $type) = unpack 'n x10 Z* n', $query;
    my $name = join '.', unpack '(C/a)*', $labels;
    my $exists = grep { $_ eq $name } @ARGV;
    my $count = $exists && $type == TYPE_A ? 1 : 0;
    my $header = pack 'n6', $id, ANSWER | ($exists ? 0 : NXDOMAIN), 1, $count, 0, 0;
    # The record points back to the name in the question.
    my $record = pack 'n3 N n C4', 0xc00c, TYPE_A, 1, 60, 4, 127, 0, 0, 1;
    print "$name\n";
    $socket->send($header . pack('Z* n2', $labels, $type, 1) . $record x $count);
}
