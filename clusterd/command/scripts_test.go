package command

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// withoutJSON are the commands that have no -o json, by the reason.
var withoutJSON = map[string][]string{
	"it changes something": {
		"activate", "cluster forget", "cluster use", "delete", "dev down", "dev link", "dev node start",
		"dev node stop", "dev server start", "dev server stop", "dev up", "identity publish", "image load", "image rm",
		"install", "job cancel", "job run", "keys rotate", "login", "logout", "node confirm-off", "node cordon",
		"node label", "node reboot", "node taint", "node uncordon", "node undrain", "recover", "restart", "role set",
		"rollback", "rollout abort", "rollout promote", "rollout undo", "route reissue", "route retry", "run", "scale",
		"secret set", "set image", "snapshot restore", "token create", "undelete", "unprotect", "upgrade",
		"volume accept-empty", "volume adopt", "volume backup", "volume delete-orphan", "volume keep", "volume move",
		"volume restore", "volume refresh", "volume delete-replaced", "volume test-restore", "pause", "resume",
	},
	"it prints or writes another format": {
		"debug", "dev env", "export hcl", "import compose", "import kubernetes", "snapshot save",
	},
	"it passes data on": {"cp", "exec", "port-forward", "ui"},
	"it is a daemon":    {"dev simulate", "maintain", "server"},
}

func TestCommandsThatListOrExplainHaveJSON(t *testing.T) {
	exempt := slices.Concat(slices.Collect(maps.Values(withoutJSON))...)

	forEachCommand(newTestRoot(), "", func(cmd *cobra.Command, path string) {
		flag := cmd.Flags().ShorthandLookup("o")
		hasJSON := flag != nil && flag.Value.Type() == "format"

		if hasJSON == slices.Contains(exempt, path) {
			t.Errorf("clusterd %s must either use WithOutput, or be in withoutJSON", path)
		}

		if flag != nil && !hasJSON {
			t.Errorf("clusterd %s has -o with another meaning", path)
		}

		if cmd.Flags().Lookup("wait") != nil {
			t.Errorf("clusterd %s has --wait: wait by default, and use WithNoWait", path)
		}
	})
}

// testJSON checks that each command with -o json prints JSON and nothing else.
func testJSON(t *testing.T) {
	dataDir := t.TempDir()
	snapshot := filepath.Join(dataDir, server.SnapshotsDir, "a.snap")

	if err := os.Mkdir(filepath.Dir(snapshot), 0o700); err != nil {
		t.Fatal(err)
	}

	unanswered(t, "--passphrase-file passphrase", "snapshot", "save", snapshot)
	ok(t, "snapshot", "save", snapshot, "--passphrase-file", writePassphrase(t))

	// These replace the arguments in calls. nil leaves out a command that needs more than this cluster has.
	variants := map[string][]string{
		"get":              {"pods", "app web", "all"},
		"why":              {"app/web", "", "app/web --from outside"},
		"events":           {"", "app/web", "app/none"},
		"changes":          {"", "-n none"},
		"logs":             {"pod/" + podNames(t)[0] + " --tail 1"},
		"image list":       {"", "--nodes"},
		"node drain":       {"w1 --dry-run"},
		"rebalance":        {"--dry-run"},
		"volume backups":   nil,
		"snapshot inspect": {snapshot},
		"snapshot list":    {"--data-dir " + dataDir},
		"dev status":       nil,
	}

	forEachCommand(newTestRoot(), "", func(cmd *cobra.Command, path string) {
		if cmd.Flags().Lookup("output") == nil {
			return
		}

		all, isReplaced := variants[path]
		if !isReplaced {
			all = []string{strings.Join(calls[path].args, " ")}
		}

		for _, args := range all {
			line := fmt.Sprintf("%s %s -o json", path, args)

			eventuallyReturns(t, "one JSON object", strings.Fields(line), func(r result) bool {
				var object map[string]json.RawMessage

				err := json.Unmarshal([]byte(r.out), &object)

				return err == nil && string(object["items"]) != "null" && r.err == ""
			})
		}
	})

	prints(t, `"verdict": "allowed"`, "why", "app/web", "--from", "app/web", "-o", "json")
}

// writePassphrase returns the path of a new file with a passphrase.
func writePassphrase(t *testing.T) string {
	t.Helper()

	path := filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(path, []byte("correct horse\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	return path
}

func TestWrongUsageExitsWithTwo(t *testing.T) {
	forEachCommand(newTestRoot(), "", func(_ *cobra.Command, path string) {
		unanswered(t, "unknown flag: --nope", strings.Fields(path+" --nope")...)
	})

	unanswered(t, "unknown command", "nope")
}

// TestUnansweredCommandsExitWithTwo checks that no command hides from ChooseExitCode why it got no answer.
func TestUnansweredCommandsExitWithTwo(t *testing.T) {
	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
	t.Setenv("CLUSTERD_CACERT", localServer(t, nil))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	t.Setenv("CLUSTERD_NAMESPACE", "")
	t.Setenv("CLUSTERD_DEV", "")

	refuseToken := func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
		_ = json.NewEncoder(w).Encode(api.Errorf(api.Unauthenticated, "the token expired"))
	}

	for path, call := range calls {
		if call.local != "" || path == "version" { // that has an answer of its own
			continue
		}

		for cause, serve := range map[string]http.HandlerFunc{"no server": nil, "expired token": refuseToken} {
			t.Run(path+"/"+cause, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					network := newPipes()
					if serve == nil {
						network.Close()
					} else {
						s := &httptest.Server{Listener: network, Config: &http.Server{Handler: serve}}
						s.EnableHTTP2 = true
						s.StartTLS()
						defer s.Close()
					}

					ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
					defer cancel()

					env := cli.New(strings.NewReader(""), io.Discard, io.Discard)
					env.Cluster.Dial = network.dial

					err := execute(ctx, env, append(strings.Fields(path), call.args...))
					if code := cli.ChooseExitCode(err); code != cli.ExitNoAnswer {
						t.Errorf("got exit code %d for %v, want 2", code, err)
					}
				})
			})
		}
	}
}
