package main

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
)

// The versions for clusterd upgrade. The working one is the newest, because later steps install that.
const (
	brokenVersion = "1.0.2"
	nextVersion   = "1.1.0"
)

// testUpgradeCommand runs clusterd upgrade with a broken package, and then as in the guide.
func (s *suite) testUpgradeCommand() error {
	if err := s.publishForUpgrade(); err != nil {
		return err
	}

	return s.keepsContainers("clusterd upgrade", func() error {
		s.checkNow("a broken package stops the upgrade at the server", s.prints(
			"! clusterd upgrade "+brokenVersion+" --yes --timeout 40m 2>&1",
			"stopped at server/s1", "does not keep running", "went back to", "not touched: 1",
		)())
		s.checkNow("no package has the broken version",
			s.succeeds("! dpkg-query -W clusterd nodeagent | grep -F "+brokenVersion)())
		s.check("the cluster works after the rollback", s.runs("default", "hello"))

		if _, err := s.run("echo 'passphrase of the snapshot' >passphrase"); err != nil {
			return err
		}

		s.checkNow("the upgrade of the guide succeeds", s.followGuide("upgrades.md", "Upgrade the cluster",
			"clusterd upgrade 0.2.0", "clusterd upgrade "+nextVersion+" --yes --timeout 40m"))
		s.checkNow("the upgrade has installed both packages",
			s.prints("dpkg-query -W clusterd nodeagent", "clusterd\t"+nextVersion, "nodeagent\t"+nextVersion)())
		s.checkNow("a second upgrade has nothing to do", s.prints("clusterd upgrade "+nextVersion, "0 to upgrade")())

		return nil
	})
}

// publishForUpgrade publishes programs that report nextVersion, and brokenVersion, whose server crashes.
func (s *suite) publishForUpgrade() error {
	programs := s.machine.path("next")
	defer os.RemoveAll(programs)

	if err := os.CopyFS(programs, os.DirFS(s.machine.programs())); err != nil {
		return err
	}

	if err := testbuild.Version(programs, nextVersion, "clusterd", "nodeagent"); err != nil {
		return err
	}

	if err := s.publish(nextVersion, programs); err != nil {
		return err
	}

	if err := os.WriteFile(filepath.Join(programs, "clusterd"), []byte("#!/bin/sh\nexit 2\n"), 0o755); err != nil {
		return err
	}

	return s.publish(brokenVersion, programs)
}

// testRebootCommand runs clusterd node reboot on the machine itself. So the reboot ends it, and it has to resume.
func (s *suite) testRebootCommand() error {
	const reboot = "clusterd node reboot s1 --deadline 30s" // no other node can take the pods

	before, err := s.run(readBootID)
	if err != nil {
		return err
	}

	if _, err := s.run("setsid " + reboot + " >reboot.log 2>&1 &"); err != nil {
		return err
	}

	s.check("the node is drained for the reboot", s.prints("cat reboot.log", "rebooting node/s1"))

	if err := s.machine.awaitBoot(s.ctx, strings.TrimSpace(before)); err != nil {
		return err
	}

	after, err := s.run(readBootID)
	if err != nil {
		return err
	}

	s.check("the node shows the unfinished reboot", s.prints("clusterd get nodes", ",reboot"))
	s.checkNow("the command resumes without a second reboot",
		s.prints(reboot+" && "+readBootID, "has rebooted", strings.TrimSpace(after))())
	s.check("the first app runs after clusterd node reboot", s.runs("default", "hello"))
	s.check("the first app serves after clusterd node reboot", s.serves)

	return nil
}
