# listen ENDPOINT...    answers at each endpoint, until the standard input ends.
# connect ENDPOINT...   prints those that do not answer.
# An endpoint is HOST:PORT/tcp or HOST:PORT/udp. This needs only perl-base, which every Debian has.
use strict;
use IO::Select;
use IO::Socket::INET;

my ($mode, @endpoints) = @ARGV;
my $seconds = 10;
$| = 1;

sub serve {
	my $select = IO::Select->new(\*STDIN);
	my %is_tcp;

	for (@endpoints) {
		my ($address, $protocol) = split "/";
		my @options = $protocol eq "tcp" ? (Listen => 128, ReuseAddr => 1) : ();
		my $socket = IO::Socket::INET->new(LocalAddr => $address, Proto => $protocol, Blocking => 0, @options)
			or die "cannot listen on $_: $!\n";

		$is_tcp{$socket} = @options;
		$select->add($socket);
	}

	print "listening\n";
	alarm 1800;

	while (my @ready = $select->can_read) {
		for my $socket (@ready) {
			return if fileno($socket) == 0;

			# The answer is no longer than the request, so nobody can use it to amplify traffic.
			if ($is_tcp{$socket}) { $socket->accept }
			elsif (my $peer = recv($socket, my $request, 16, 0)) { send($socket, "!", 0, $peer) if $request eq "?" }
		}
	}
}

sub answers {
	my ($address, $protocol) = split "/", shift;
	my $socket = IO::Socket::INET->new(PeerAddr => $address, Proto => $protocol, Timeout => $seconds) or return 0;
	return 1 if $protocol eq "tcp";

	for (1 .. $seconds) {
		send($socket, "?", 0);
		return defined recv($socket, my $answer, 16, 0) if IO::Select->new($socket)->can_read(1);
	}

	return 0;
}

if ($mode eq "listen") {
	serve();
	exit;
}

for my $endpoint (@endpoints) {
	next if fork // die "cannot fork: $!\n";
	print "$endpoint\n" unless answers($endpoint);
	exit;
}

1 while wait > 0;
