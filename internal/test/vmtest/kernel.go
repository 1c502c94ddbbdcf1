package main

import (
	"fmt"
	"os"
	"path/filepath"
)

// testTunnels runs the tests of the network between nodes with Debian's kernel. It has WireGuard,
// which the machines of other tests may lack.
func (s *suite) testTunnels() error {
	err := s.runTests("network",
		"TestSwitchDropsForeignAddresses",
		"TestEncryption",
		"TestUpgradeEncryptsAfterHandshake",
		"TestDualStack",
		"TestSourceAddressesCannotBeForged",
	)
	if err != nil {
		return err
	}

	s.checkNow("the kernel's WireGuard carries the traffic between two networks without a setting", s.prints(
		"./network.test -test.v -test.run '^TestRouterSeesNoPlainTextByDefault$'", "--- PASS", "link type: wireguard",
	)())

	// The guide on networks has these figures.
	out, err := s.run("./network.test -test.run '^$' -test.bench Tunnel -test.benchtime 10s")
	fmt.Print(out)

	return err
}

// testClosedNetwork runs the tests of the node's firewall, whose rules depend on the kernel's version.
func (s *suite) testClosedNetwork() error {
	return s.runTests("network",
		"TestStrangersDoNotReachPods",
		"TestNodeIsNoRouterForStrangers",
		"TestMetadataMustBeAllowed",
		"TestPodOpensOnlyItsShareOfConnections",
	)
}

// testNeighbours runs the tests of ARP and neighbour discovery, which need a second node.
func (s *suite) testNeighbours() error {
	return s.runTests("network/announce", "TestAddressMoves", "TestOutdatedHolderReleasesAddress")
}

// runTests runs tests of a package of nodeagent on the machine.
func (s *suite) runTests(pkg string, tests ...string) error {
	name := filepath.Base(pkg) + ".test"
	if err := s.uploadBuild(name, "./nodeagent/"+pkg, "test", "-c", "-vet=off"); err != nil {
		return err
	}

	for _, test := range tests {
		// The exit code is not enough: it is also 0 if the test is skipped, or no longer exists.
		s.checkNow(test, s.prints(fmt.Sprintf("./%s -test.v -test.run '^%s$'", name, test), "--- PASS")())
	}

	return nil
}

// uploadBuild builds a package with a command of go, and copies the program into root's home on the machine.
func (s *suite) uploadBuild(name, pkg string, command ...string) error {
	path := s.machine.path(name)
	if err := s.machine.compile(s.ctx, path, pkg, command...); err != nil {
		return err
	}

	program, err := os.Open(path)
	if err != nil {
		return err
	}
	defer program.Close()

	upload := s.machine.ssh(s.ctx, fmt.Sprintf("cat >%[1]s && chmod +x %[1]s", name))
	upload.Stdin = program
	if err := upload.Run(); err != nil {
		return fmt.Errorf("copy %s: %w", name, err)
	}

	return nil
}
