package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/releasetest"
)

// firstVersion is the version that the machine installs first.
const firstVersion = "1.0.0"

// The machine has no network, so it runs the web server for the site of the release itself.
const (
	siteAddress = "127.0.0.1:9443"
	siteURL     = "https://" + siteAddress
	siteCAFile  = "/usr/local/share/ca-certificates/site.crt"
	machineSite = "/srv/site"    // the directory of the site on the machine
	hostSite    = "release/site" // its original, below the machine's directory on the host
)

// guideURL is the address of the site in the installation guide.
const guideURL = "https://releases.example.com"

// signingKey returns the key that signs this machine's releases.
func (m *machine) signingKey() releasetest.Key { return releasetest.Key{Dir: m.path("gnupg")} }

// runScript runs a script from packaging on the host.
func (m *machine) runScript(ctx context.Context, script string, args ...string) error {
	key := m.signingKey()
	defer key.StopAgent()

	// EARLIER names the site of a previous release to build on. It is cleared in case the developer has it set.
	cmd := exec.CommandContext(ctx, script, args...)
	cmd.Env = append(os.Environ(), "GZIP_LEVEL=1", "EARLIER=")
	cmd.Env = append(cmd.Env, key.Env()...)

	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}

	return nil
}

// makeRelease releases the machine's programs as firstVersion, with the script of `make release` and a new key.
func (m *machine) makeRelease(ctx context.Context) error {
	if err := m.signingKey().Create("rsa2048"); err != nil {
		return err
	}

	return m.runScript(ctx, "packaging/release/assemble",
		filepath.Dir(m.programs()), firstVersion, m.path("release"), "linux/"+m.arch)
}

// serveSite serves the site on the machine until ctx ends.
func serveSite(ctx context.Context) error {
	server, err := releasetest.Serve(machineSite, siteAddress, siteCAFile)
	if err != nil {
		return err
	}
	defer server.Close()

	<-ctx.Done()

	return nil
}

// startSite starts the web server for the site, also at each boot, and makes the machine trust its certificate.
// The emulated clock may fall behind that of the host, so apt has to accept an index from the future.
func (s *suite) startSite() error {
	_, err := s.run(`set -e
echo 'Acquire::Max-FutureTime 3600;' >/etc/apt/apt.conf.d/clock
cp -r /mnt/site ` + machineSite + `
cp /mnt/vmtest /usr/local/bin/
cat >/etc/systemd/system/site.service <<END
[Service]
ExecStart=/usr/local/bin/vmtest -serve
Restart=always
[Install]
WantedBy=multi-user.target
END
systemctl enable --now site`)
	if err != nil {
		return err
	}

	if !s.check("the site of the release answers", s.succeeds("curl -fsS -m 60 --cacert "+siteCAFile+" "+siteURL)) {
		return errors.New("the installation needs the site")
	}

	// update-ca-certificates would do the same, but starts hundreds of programs.
	_, err = s.run("cat " + siteCAFile + " >>/etc/ssl/certs/ca-certificates.crt")

	return err
}

// followInstallation executes a section of the installation guide, with the machine's site.
func (s *suite) followInstallation(section string) error {
	return s.followGuide("install.md", section, guideURL, siteURL)
}

// publish adds packages of a version to the machine's apt repository, which keeps the earlier ones. programs is a
// directory on the host. The machine sees the version after its next `apt-get update`.
func (s *suite) publish(version, programs string) error {
	site := s.machine.path(hostSite)

	pool := filepath.Join(site, "apt/pool")
	if err := s.machine.runScript(s.ctx, "packaging/build", programs, version, s.machine.arch, pool); err != nil {
		return err
	}

	if err := s.machine.runScript(s.ctx, "packaging/release/index", site); err != nil {
		return err
	}

	pack := exec.CommandContext(s.ctx, "sh", "-c", `tar --create apt/pool/*_"$0"_*.deb apt/dists`, version)
	pack.Dir = site

	archive, err := pack.Output()
	if err != nil {
		return fmt.Errorf("pack version %s: %w", version, err)
	}

	unpack := s.machine.ssh(s.ctx, "tar", "--extract", "--touch", "-C", machineSite)
	unpack.Stdin = bytes.NewReader(archive)

	if out, err := unpack.CombinedOutput(); err != nil {
		return fmt.Errorf("copy version %s to the machine: %w: %s", version, err, out)
	}

	return nil
}

// testMirror checks that Terraform and OpenTofu get the provider from the mirror, and compare its checksums.
func (s *suite) testMirror() error {
	for _, program := range []string{"terraform", "tofu"} {
		initialize := fmt.Sprintf(`cd "$(mktemp -d -p .)" && cp ../main.tf . && %s init -no-color 2>&1`, program)

		s.checkNow(program+" verifies the provider from the mirror, and runs it",
			s.prints(initialize+" && "+program+" validate -no-color",
				"clusterd/clusterd v"+firstVersion+" (verified checksum)", "The configuration is valid")())

		if _, err := s.run(changeProvider); err != nil {
			return err
		}

		s.checkNow(program+" refuses a changed provider", s.prints("! { "+initialize+"; }", "checksum")())

		if _, err := s.run("cp -r /mnt/site/providers " + machineSite); err != nil {
			return err
		}
	}

	return nil
}

// changeProvider is a script that renames a file in the mirror's archives. They stay valid zip files.
const changeProvider = "sed -i s/THIRD_PARTY_NOTICES/THIRD_PARTY_CHANGED/g " + machineSite + "/providers/*/*/*/*.zip"
