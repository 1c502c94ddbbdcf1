package credentials

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.IgnoreLogins()
	testkit.Main(m)
}

// storeClusters writes a file with the clusters prod, which is current, and test.
func storeClusters(t *testing.T) (path string) {
	for _, name := range []string{EnvAddress, EnvToken, EnvCA} {
		t.Setenv(name, "")
	}

	path = filepath.Join(t.TempDir(), "new", "credentials.json")
	t.Setenv(EnvFile, path)

	err := Update(func(f *File) error {
		f.Current = "prod"
		f.Clusters["prod"] = Cluster{Address: "https://p1:1,https://p2:1", Token: "of-prod", Login: "okta"}
		f.Clusters["test"] = Cluster{Address: "https://t:1", Token: "of-test"}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return path
}

// describe returns the servers and the token for settings, or the error.
func describe(t *testing.T, s Settings) string {
	conn, err := Resolve(s, client.Config{})
	if err != nil {
		return err.Error()
	}

	token := conn.Config.Token

	switch {
	case conn.session != nil:
		token = "login " + conn.session.login
	case conn.Config.Tokens != nil:
		token, _ = conn.Config.Tokens(t.Context(), "")
	}

	return fmt.Sprint(conn.Config.Addresses, " ", token)
}

func TestResolve(t *testing.T) {
	const prod = "[https://p1:1 https://p2:1] "

	for name, test := range map[string]struct {
		env      string // names without CLUSTERD_
		settings Settings
		want     string
	}{
		"current":              {"", Settings{}, prod + "of-prod"},
		"named by a variable":  {"CLUSTER=test", Settings{}, "[https://t:1] of-test"},
		"unknown name":         {"CLUSTER=other", Settings{}, `there is no cluster "other"`},
		"token of a variable":  {"TOKEN=own", Settings{}, prod + "own"},
		"one of its servers":   {"ADDR=https://p2:1/", Settings{}, "[https://p2:1] of-prod"},
		"address of another":   {"ADDR=https://t:1 CLUSTER=prod", Settings{}, "[https://t:1] of-test"},
		"unknown address":      {"ADDR=https://x:1 CLUSTER=prod", Settings{}, "CLUSTERD_TOKEN is not set"},
		"another port":         {"", Settings{Address: "https://t:2"}, "CLUSTERD_TOKEN is not set"},
		"one more server":      {"", Settings{Address: "https://p1:1,https://x:1"}, "CLUSTERD_TOKEN is not set"},
		"token without a host": {"", Settings{Token: "own"}, "CLUSTERD_ADDR is not set"},
		"name and address":     {"", Settings{Cluster: "test", Address: "https://x:1"}, "not both"},
		"named by a flag": {
			"ADDR=https://x:1 TOKEN=own CACERT=/none", Settings{Cluster: "test"}, "[https://t:1] of-test",
		},
		"login":               {"LOGIN=ci LOGIN_TOKEN=a", Settings{}, prod + "login ci"},
		"token before login":  {"LOGIN=ci LOGIN_TOKEN=a TOKEN=own", Settings{}, prod + "own"},
		"login of a setting":  {"LOGIN_TOKEN=a TOKEN=own", Settings{Login: "ci"}, prod + "login ci"},
		"login on a laptop":   {"", Settings{Login: "ci"}, prod + "of-prod"},
		"login without proof": {"ADDR=https://x:1", Settings{Login: "ci"}, "id-token: write"},
		"removed local cluster": {
			"DEV=a ADDR=https://10.89.0.11:7443 CACERT=/none", Settings{}, "clusterd dev up --name a",
		},
		"removed simulated cluster": {
			"DEV=a ADDR=https://127.0.0.1:1 CACERT=/none", Settings{}, "clusterd dev up --simulated --name a",
		},
	} {
		t.Run(name, func(t *testing.T) {
			storeClusters(t)

			for variable := range strings.FieldsSeq(test.env) {
				key, value, _ := strings.Cut(variable, "=")
				t.Setenv("CLUSTERD_"+key, value)
			}

			if got := describe(t, test.settings); !strings.Contains(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestOnlyTheOwnerReadsTheFile(t *testing.T) {
	info, err := os.Stat(storeClusters(t))
	if err != nil {
		t.Fatal(err)
	}

	if got := info.Mode().Perm(); got != 0o600 && runtime.GOOS != "windows" {
		t.Errorf("got the mode %o, want 600", got)
	}
}

// TestRejectedTokenIsReadAgain checks that a running program gets the token of the next login, but not that of
// another cluster with the same name.
func TestRejectedTokenIsReadAgain(t *testing.T) {
	storeClusters(t)

	source := newStoredSource("test", Cluster{Address: "https://t:1", Token: "old"})
	if got, err := source(t.Context(), "old"); got != "of-test" {
		t.Errorf("got %q (%v), want the new token", got, err)
	}

	source = newStoredSource("prod", Cluster{Address: "https://t:1", Token: "old", Login: "okta"})
	if got, err := source(
		t.Context(),
		"old",
	); !strings.HasSuffix(
		fmt.Sprint(err),
		"run clusterd login --cluster prod",
	) {
		t.Errorf("got %q (%v), want the command to run", got, err)
	}
}

func TestGitHubToken(t *testing.T) {
	github := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"value":"%s %s"}`, r.Header.Get("Authorization"), r.URL.RawQuery)
	}))
	defer github.Close()

	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_URL", github.URL+"?v=2")
	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "runner")

	const want = "Bearer runner audience=clusterd&v=2"
	if got, err := FindIDToken()(t.Context()); got != want {
		t.Errorf("got %q (%v), want %q", got, err, want)
	}
}
