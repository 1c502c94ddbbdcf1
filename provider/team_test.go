//go:build !race

package provider_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// applyTwice starts an apply while another one waits at its question, and prints the output of the second.
const applyTwice = `
mkfifo answer
terraform apply -replace=clusterd_app.web <answer >first.log 2>&1 &
exec 3>answer
until grep -qs 'Enter a value' first.log; do kill -0 $!; sleep 0.1; done
trap 'echo no >&3; wait' EXIT
terraform apply -auto-approve
`

// findLostState and lostStateRE find the setting that a plan prints for the objects of another state.
const findLostState = `$(terraform plan 2>&1 | grep -o 'CLUSTERD_LOST_STATE=[0-9a-f]*' | sort -u)`

var lostStateRE = regexp.MustCompile(`CLUSTERD_LOST_STATE=([0-9a-f]+)`)

// testTeamGuide executes the guide "A teammate and CI". The teammate and the job each have a fresh clone, and only
// the credentials that the guide gives them.
func testTeamGuide(t *testing.T, shared *cluster) {
	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	bucket := s3test.Start(t)

	guide := strings.NewReplacer("acme-state", s3test.Bucket, "https://s3.example.com", bucket.URL).
		Replace(readFile(t, testkit.Path("docs/guides/team.md")))

	var (
		ofOwner, ofTeammate, ofRecovery []guidetest.Block
		job                             string
	)

	for _, b := range guidetest.Parse(guide) {
		switch b.Section {
		case "On the teammate's computer":
			ofTeammate = append(ofTeammate, b)
		case "A lost state":
			b.Text = lostStateRE.ReplaceAllLiteralString(b.Text, "echo yes | env "+findLostState)
			ofRecovery = append(ofRecovery, b)
		case "CI":
			_, job, _ = strings.Cut(b.Text, "run: |\n")
		default:
			ofOwner = append(ofOwner, b)
		}
	}

	fingerprint, err := pki.ReadPin([]byte(readFile(t, c.CAFile())))
	if err != nil {
		t.Fatal(err)
	}

	common := append(installProvider(t, shared),
		"REPOSITORY="+t.TempDir(),
		"ADDRESS="+c.URLs()[0],
		"FINGERPRINT="+fingerprint,
		"AWS_ACCESS_KEY_ID="+s3test.AccessKeyID,
		"AWS_SECRET_ACCESS_KEY="+s3test.SecretAccessKey,
	)

	newComputer := func(env ...string) *guidetest.Session {
		env = append(env, "CLUSTERD_CREDENTIALS_FILE="+filepath.Join(t.TempDir(), "credentials"))
		return guidetest.NewSession(t, append(env, common...)...)
	}

	run := func(computer *guidetest.Session, script, want string) {
		t.Helper()
		computer.Follow(t, []guidetest.Block{{Language: "sh", Text: script}, {Language: "text", Text: want}})
	}

	owner := newComputer("CLUSTERD_ADDR="+c.URLs()[0], "CLUSTERD_TOKEN="+c.Token(), "CLUSTERD_CACERT="+c.CAFile())
	owner.Follow(t, ofOwner)
	run(owner, `cp *.tf *.token .terraform.lock.hcl "$REPOSITORY"`, "")

	const clone = `cp -r "$REPOSITORY/." .` + "\n"

	teammate := newComputer()
	run(teammate, clone, "")
	teammate.Follow(t, ofTeammate)

	run(newComputer(), clone+"TOKEN=$(cat ci.token)\n"+job, "… Apply complete! Resources: 0 added, 0 changed, …")
	run(teammate, applyTwice, "… Error: Error acquiring the state lock …")

	elsewhere := newComputer(
		"CLUSTERD_ADDR="+shared.URL(), "CLUSTERD_TOKEN="+shared.Token(), "CLUSTERD_CACERT="+shared.CAFile())
	run(elsewhere, clone+"terraform init\nterraform plan",
		"… Error: The state belongs to another cluster … "+c.URL()+" … "+shared.URL()+" …")

	run(teammate, "mkdir unshared\ncp main.tf unshared\ncd unshared\nterraform init\nterraform plan",
		"… Error: Volume default/uploads already exists, and is protected from deletion … "+
			"Another Terraform state may manage this object. … moved block: … import it: … clusterd unprotect …")

	run(owner, "terraform state rm clusterd_app.web clusterd_volume.uploads", "… Successfully removed 2 …")
	owner.Follow(t, ofRecovery)

	run(owner, "clusterd unprotect volume/uploads\nterraform destroy -auto-approve", "… Destroy complete! …")
}

// installProvider returns an environment with clusterd and terraform, in which terraform init finds the provider.
func installProvider(t *testing.T, shared *cluster) (env []string) {
	t.Helper()

	terraform, err := exec.LookPath(getProgram())
	if err != nil {
		t.Fatal(err)
	}

	programs := writeGuidePrograms(t)
	writeScript(t, filepath.Join(programs, "terraform"), fmt.Sprintf(`exec '%s' "$@"`, terraform))

	mirror := t.TempDir()
	provider := filepath.Join(shared.provider(), "terraform-provider-clusterd")

	for _, registry := range []string{"registry.terraform.io", "registry.opentofu.org"} {
		dir := filepath.Join(mirror, registry, "clusterd/clusterd/0.1.0", runtime.GOOS+"_"+runtime.GOARCH)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}

		writeScript(t, filepath.Join(dir, "terraform-provider-clusterd_v0.1.0"), fmt.Sprintf(`exec '%s'`, provider))
	}

	w := newWorkspace(t, shared.provider(), map[string]string{})
	w.write("dev.tfrc", fmt.Sprintf("provider_installation {\n  filesystem_mirror { path = %q }\n}\n", mirror))

	env = []string{"PATH=" + programs + ":" + os.Getenv("PATH"), "TF_CLI_ARGS=-no-color"}
	for name, value := range w.env {
		env = append(env, name+"="+value)
	}

	return env
}
