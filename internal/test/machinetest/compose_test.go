//go:build linux

package machinetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/tools/txtar"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestCompose runs each stack of testdata/compose on Docker Compose, and imports and applies it on clusterd. Both
// must pass the same checks, so Docker confirms what the checks expect. README.md there describes the files.
func TestCompose(t *testing.T) {
	t.Parallel()
	testkit.Require(t, testkit.Root, installed.Programs, installed.Compose)

	stacks := readStacks(t, "testdata/compose/*.txtar")
	if testkit.IsLong {
		stacks = append(stacks, readStacks(t, "testdata/compose/long/*.txtar")...)
	}

	for _, s := range stacks {
		testkit.Require(t, testkit.Image(s.images...))
	}

	// These tests mostly wait, so they run at once whatever -parallel says.
	var platforms sync.WaitGroup

	platforms.Go(func() { t.Run("docker", func(t *testing.T) { runStacks(t, startDockerPlatform(t), stacks) }) })
	platforms.Go(func() { t.Run("clusterd", func(t *testing.T) { runStacks(t, startClusterPlatform(t), stacks) }) })
	platforms.Wait()
}

// platform is a machine that runs Compose projects.
type platform interface {
	// loadImage makes an example image available, such as "nginx-1.0".
	loadImage(t *testing.T, name string)
	// deploy starts a project, or brings it up to date. It returns the findings and warnings for the user.
	deploy(t *testing.T, p *project) []string
	// findContainer returns the running container of a service.
	findContainer(t *testing.T, p *project, service string) (runningContainer, error)
	// describe returns the state and the logs of a project.
	describe(t *testing.T, p *project) string
	// reboot kills all processes of the machine, and starts it again.
	reboot(t *testing.T)
}

// runningContainer is the container of a service on a platform.
type runningContainer struct {
	pid     int                            // of its main process, on the machine
	command func(args ...string) *exec.Cmd // returns a command that runs in the container
}

// project is a stack on one platform.
type project struct {
	*stack

	dir      string   // has compose.yaml
	hostDir  string   // a directory of the machine for bind mounts
	release  int      // counts from 1
	findings []string // of all releases
}

// runStacks takes all stacks through their phases. They share one reboot.
func runStacks(t *testing.T, on platform, stacks []*stack) {
	var (
		running, beforeReboot sync.WaitGroup
		loading               sync.Mutex
	)

	isLoaded := map[string]bool{}
	loadImages := func(t *testing.T, s *stack) {
		loading.Lock()
		defer loading.Unlock()

		for _, image := range s.images {
			if !isLoaded[image] {
				on.loadImage(t, image)
				isLoaded[image] = true
			}
		}
	}

	slots := make(chan struct{}, 4) // more stacks would starve each other on two cores
	rebooted := make(chan struct{})

	defer running.Wait()
	defer close(rebooted)

	for _, s := range stacks {
		slots <- struct{}{}

		beforeReboot.Add(1)

		allowReboot := sync.OnceFunc(func() {
			<-slots
			beforeReboot.Done()
		})

		running.Go(func() {
			defer allowReboot() // also if the test has failed, or -run leaves it out

			t.Run(s.name, func(t *testing.T) {
				loadImages(t, s)
				runStack(t, on, s, func() {
					allowReboot()
					<-rebooted
				})
			})
		})
	}

	beforeReboot.Wait()
	on.reboot(t)
}

func runStack(t *testing.T, on platform, s *stack, waitForReboot func()) {
	p := &project{stack: s, dir: t.TempDir(), hostDir: t.TempDir()}
	if err := os.Chmod(filepath.Dir(p.hostDir), 0o755); err != nil { // for the users of containers
		t.Fatal(err)
	}

	defer func() {
		if t.Failed() {
			t.Logf("findings:\n%s\n\n%s", strings.Join(p.findings, "\n"), on.describe(t, p))
		}
	}()

	for _, phase := range []string{"start", "change"} {
		p.writeNextRelease(t)
		p.findings = append(p.findings, on.deploy(t, p)...)
		runChecks(t, on, p, phase)
	}

	for _, service := range s.settings["crash"] {
		crashService(t, on, p, service)
	}

	runChecks(t, on, p, "crash")

	waitForReboot()
	runChecks(t, on, p, "reboot")
}

// writeNextRelease writes the files of the project, with the number of its next release.
func (p *project) writeNextRelease(t *testing.T) {
	p.release++
	placeholders := strings.NewReplacer("@RELEASE@", strconv.Itoa(p.release), "@HOST_DIR@", p.hostDir)

	for _, file := range p.files {
		path := filepath.Join(p.dir, file.Name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}

		if err := os.WriteFile(path, []byte(placeholders.Replace(string(file.Data))), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// crashService kills the main process of a service, and waits for its successor.
func crashService(t *testing.T, on platform, p *project, service string) {
	var killed runningContainer

	testkit.EventuallyNoError(t, service+" runs", func() (err error) {
		killed, err = on.findContainer(t, p, service)
		return err
	})
	endProcesses(t, syscall.SIGKILL, killed.pid)

	testkit.Eventually(t, service+" runs again after its crash", func() bool {
		successor, err := on.findContainer(t, p, service)
		return err == nil && successor.pid != killed.pid
	})
}

// runChecks repeats each check of a phase until it passes. After the timeout, it tries the others once, so that a
// run shows all differences.
func runChecks(t *testing.T, on platform, p *project, phase string) {
	_, isClusterd := on.(*clusterPlatform)
	deadline := time.Now().Add(testkit.Timeout)

	for _, check := range p.checks {
		if !slices.Contains(check.phases, phase) {
			continue
		}

		want := check.want
		if isClusterd && check.finding != nil {
			want = check.wantOnClusterd

			if !slices.ContainsFunc(p.findings, check.finding.MatchString) {
				t.Errorf("%s: no finding or warning matches %q", check.position, check.finding)
			}
		}

		got, err := runCheck(t, on, p, check)
		for (err != nil || got != want) && time.Now().Before(deadline) {
			time.Sleep(500 * time.Millisecond)

			got, err = runCheck(t, on, p, check)
		}

		if err != nil || got != want {
			t.Errorf("%s: after the %s: %s$ %s\ngot (error: %v):\n%swant:\n%s",
				check.position, phase, check.service, check.script, err, got, want)
		}
	}

	t.Logf("checked after the %s", phase)
}

// runCheck returns the output of a check, without empty lines and spaces around lines.
func runCheck(t *testing.T, on platform, p *project, check *stackCheck) (string, error) {
	container, err := on.findContainer(t, p, check.service)
	if err != nil {
		return "", err
	}

	out, err := container.command("timeout", "-s", "KILL", "60", "bash", "-c", check.script).CombinedOutput()

	var got strings.Builder

	for line := range strings.Lines(string(out)) {
		if line = strings.TrimSpace(line); line != "" {
			got.WriteString(line + "\n")
		}
	}

	return got.String(), err
}

// stack is a Compose project with its checks.
type stack struct {
	name     string
	files    []txtar.File
	images   []string            // such as "nginx-1.0"
	settings map[string][]string // crash, flags and env
	checks   []*stackCheck
}

// stackCheck is a script for the container of a service, with its output.
type stackCheck struct {
	position        string // file and line
	phases          []string
	service, script string
	want            string

	// finding announces that the output on clusterd is wantOnClusterd. It is nil if both platforms must agree.
	finding        *regexp.Regexp
	wantOnClusterd string
}

var (
	imageLine      = regexp.MustCompile(`(?m)^ +image: (\w+):(\S+)$`)
	settingLine    = regexp.MustCompile(`^(crash|flags|env): (.+)$`)
	phasesLine     = regexp.MustCompile(`^after((?: (?:start|change|crash|reboot))+):$`)
	scriptLine     = regexp.MustCompile(`^([\w-]+)\$ (.+)$`)
	differenceLine = regexp.MustCompile(`^on clusterd, announced by /(.+)/:$`)
)

func readStacks(t *testing.T, pattern string) (stacks []*stack) {
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("no stack matches %s: %v", pattern, err)
	}

	for _, path := range paths {
		stacks = append(stacks, readStack(t, path))
	}

	return stacks
}

func readStack(t *testing.T, path string) *stack {
	archive, err := txtar.ParseFile(path)
	if err != nil {
		t.Fatal(err)
	}

	s := &stack{
		name:     strings.TrimSuffix(filepath.Base(path), ".txtar"),
		files:    archive.Files,
		settings: map[string][]string{},
	}

	for _, match := range imageLine.FindAllStringSubmatch(string(txtar.Format(archive)), -1) {
		s.images = append(s.images, match[1]+"-"+match[2])
	}

	var (
		phases []string
		check  *stackCheck
	)

	for i, line := range strings.Split(string(archive.Comment), "\n") {
		position := fmt.Sprintf("%s:%d", path, i+1)
		setting := settingLine.FindStringSubmatch(line)
		after := phasesLine.FindStringSubmatch(line)
		script := scriptLine.FindStringSubmatch(line)
		difference := differenceLine.FindStringSubmatch(line)

		switch {
		case line == "" || strings.HasPrefix(line, "#"):
			check = nil
		case setting != nil:
			s.settings[setting[1]] = strings.Fields(setting[2])
		case after != nil:
			phases = strings.Fields(after[1])
		case script != nil && phases != nil:
			check = &stackCheck{position: position, phases: phases, service: script[1], script: script[2]}
			s.checks = append(s.checks, check)
		case check == nil:
			t.Fatalf("%s: got %q, want a setting, phases, or a check below its phases", position, line)
		case difference != nil:
			check.finding = regexp.MustCompile(difference[1])
		case check.finding != nil:
			check.wantOnClusterd += line + "\n"
		default:
			check.want += line + "\n"
		}
	}

	return s
}
