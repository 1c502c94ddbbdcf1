package debug

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/sensitive"
)

// collectFrom returns the files of the archive of a cluster. It has the objects in lists, by the path of each
// list, and serve answers all other requests.
func collectFrom(t *testing.T, maxSize int64, lists map[string]string, serve http.HandlerFunc) map[string]string {
	t.Helper()

	cluster := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Count(r.URL.Path, "/") > 2 {
			serve(w, r)
			return
		}

		fmt.Fprintf(w, `{"items":[%s]}`, lists[r.URL.Path])
	}))

	env := cli.New(strings.NewReader(""), io.Discard, io.Discard)
	defer env.Close()

	var file bytes.Buffer

	out := newArchive(&file, maxSize)
	err := newCollector(env, cluster, options{tail: 10, timeout: time.Minute}, out).collect(t.Context())

	if err := errors.Join(err, out.close()); err != nil {
		t.Fatal(err)
	}

	uncompressed, err := gzip.NewReader(&file)
	if err != nil {
		t.Fatal(err)
	}

	files := map[string]string{}

	for entries := tar.NewReader(uncompressed); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return files
		}

		content, readErr := io.ReadAll(entries)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}

		files[strings.TrimPrefix(header.Name, rootDir)] = string(content)
	}
}

// TestArchiveHasNoSecret plants values that start with MARK wherever users can declare one, and where messages
// and logs quote them.
func TestArchiveHasNoSecret(t *testing.T) {
	lists := map[string]string{
		"/v1/apps": `{"meta":{"name":"storefront"},
			"spec":{"image":"shop:7","env":{"PASSWORD":"MARKenv","NAME":"storefront"},"args":["--key=MARK4rg"],
				"health":{"http":"/ready?key=MARKquery","headers":{"Authorization":"Bearer MARK-of-a-probe"},
					"live":{"exec":["check","MARK-of-a-long-check"]}},
				"sidecars":{"proxy":{"files":{"/a":{"content":"user bob\npassword MARKf1le\n"}}}},
				"stop":{"pre_stop":["MARK\"quoted"]}},
			"status":{"message":"check MARK-of-a…: exited with code 1: wrong key MARK4rg for storefront",
				"history":[{"spec":{"env":{"A":"MARKearlier"}},"cause":{"log":["2030-01-02 MARK printed"]}}]}}`,
		"/v1/jobs":    `{"spec":{"command":["login MARKword now"],"triggers":{"a":"MARKtrigger"}}}`,
		"/v1/configs": `{"spec":{"data":{"a":"MARKconfig"},"binary_data":{"b":"MARKbinary"}}}`,
		"/v1/tokens":  `{"spec":{"hash":"MARKhash"}}`,
		"/v1/routes": `{"spec":{"paths":{
			"a":{"request_headers":{"set":{"Authorization":"MARKheader"}}},
			"b":{"respond":{"body":"MARKbody"},"auth":{"sign_in":"/start?key=MARKlogin"}}}}}`,
		"/v1/networks": `{"spec":{"acme":{"directory":"https://bob:MARKurl@acme.test"}}}`,
		"/v1/events":   `{"spec":{"entries":[{"message":"GET /ready?key=MARKquery: answered 500"}]}}`,
		"/v1/changes":  `{"fields":[{"path":"env.A","old":"MARKold","new":"MARKnew"}]}`,
		"/v1/volumes":  `{"status":{"data":{"size":"16Mi"}}}`,
		"/v1/nodes":    `{"meta":{"name":"w1"}}`,
	}

	user := pki.NewUserToken()
	join := pki.NewJoinToken(strings.Repeat("a", 64))

	files := collectFrom(t, 1<<20, lists, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/logs") {
			fmt.Fprintln(w, `2030-01-02 check failed: pod=storefront error="MARKenv, MARKword, MARKf1le, MARK\"quoted"`)
			fmt.Fprintln(w, user.Reveal(), join.Reveal())
		}
	})

	for name, content := range files {
		for _, secret := range []string{"MARK", user.Secret, join.Secret} {
			if strings.Contains(content, secret) {
				t.Errorf("%s has the secret %s:\n%s", name, secret, content)
			}
		}
	}

	for name, want := range map[string]string{
		"objects/apps.json":    "exited with code 1: wrong key (redacted) for storefront",
		"objects/routes.json":  `"Authorization": "(redacted)"`,
		"objects/volumes.json": "16Mi",
		"nodes/w1/log.txt":     "2030-01-02 check failed: pod=storefront",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s: got\n%s\nwant %q in it", name, files[name], want)
		}
	}
}

func TestArchiveHasNoSecretOfVolumesOrIdentities(t *testing.T) {
	lists := map[string]string{
		"/v1/volumes": `{"spec":{"before_copy":["psql","MARKhook"],
				"driver":{"parameters":{"key":"MARKparameter"},"mount_flags":["password=MARKflag"]}},
			"status":{"driver":{"context":{"key":"MARKcontext"}}}}`,
		"/v1/nodes": `{"meta":{"name":"w1"}}`,
	}

	files := collectFrom(t, 1<<20, lists, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "login failed: token=eyJhbGciOi.eyJzdWIi.MARKsignature")
	})

	for _, name := range []string{"objects/volumes.json", "nodes/w1/log.txt"} {
		if got := files[name]; strings.Contains(got, "MARK") || !strings.Contains(got, redacted) {
			t.Errorf("%s: got\n%s\nwant its secrets redacted", name, got)
		}
	}
}

// The pod is deleted, so no object has the values that its event and the log of a server quote.
func TestArchiveHasNoTextOfWorkloads(t *testing.T) {
	message := sensitive.Mark("login -p MARK") + ": exited with code 1: " + sensitive.Mark("wrong key MARK»MARK")
	cut := message[:len(message)-len("»")]

	lists := map[string]string{
		"/v1/events":  fmt.Sprintf(`{"spec":{"entries":[{"message":%q}]}}`, cut),
		"/v1/servers": `{"meta":{"name":"s1"}}`,
	}

	files := collectFrom(t, 1<<20, lists, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "rollout failed: message=%q\n", message)
	})

	for _, name := range []string{"objects/events.json", "servers/s1/log.txt"} {
		const want = `(redacted): exited with code 1: (redacted)"`

		if got := files[name]; strings.Contains(got, "MARK") || !strings.Contains(got, want) {
			t.Errorf("%s: got\n%s\nwant %s in it, and no secret", name, got, want)
		}
	}
}

// TestArchiveIsBounded has more nodes that hang than the time allows, and one whose files never end.
func TestArchiveIsBounded(t *testing.T) {
	nodes := []string{`{"meta":{"name":"good"}}`, `{"meta":{"name":"endless"}}`}
	for i := range 40 {
		nodes = append(nodes, fmt.Sprintf(`{"meta":{"name":"hanging-%d"}}`, i))
	}

	serve := func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "hanging"):
			<-r.Context().Done()
		case strings.HasSuffix(r.URL.Path, "endless/metrics"):
			for chunk := make([]byte, 1<<20); r.Context().Err() == nil; {
				if _, err := w.Write(chunk); err != nil {
					return
				}
			}
		case strings.Contains(r.URL.Path, "endless"):
			fmt.Fprint(w, strings.Repeat("x", 200_000))
		default:
			fmt.Fprint(w, "node started")
		}
	}

	synctest.Test(t, func(t *testing.T) {
		startedAt := time.Now()
		files := collectFrom(t, 100_000, map[string]string{"/v1/nodes": strings.Join(nodes, ",")}, serve)

		if took := time.Since(startedAt); took > time.Minute {
			t.Errorf("took %s of virtual time, want at most the timeout of 1m", took)
		}

		if got := files["nodes/good/log.txt"]; got != "node started" {
			t.Errorf("log of the good node = %q, want its line", got)
		}

		for _, want := range []string{
			"nodes/endless/log.txt: the archive is full",
			"nodes/endless/metrics.txt: it has more than 8 MiB",
			"nodes/hanging-0/log.txt: no complete response within 15s",
			"nodes/hanging-39/log.txt: the time is up",
		} {
			if !strings.Contains(files[missingFile], want) {
				t.Errorf("%s lacks %q:\n%s", missingFile, want, files[missingFile])
			}
		}
	})
}

func TestTextOfNodesIsEscaped(t *testing.T) {
	files := collectFrom(t, 1<<20, map[string]string{"/v1/nodes": `{"meta":{"name":"w1"}}`},
		func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a\x1b[2J\n") })

	for name, want := range map[string]string{
		"log.txt":     "a·[2J\n",
		"metrics.txt": "a·[2J\n",
		"heap.pprof":  "a\x1b[2J\n",
	} {
		if got := files["nodes/w1/"+name]; got != want {
			t.Errorf("%s = %q, want %q", name, got, want)
		}
	}
}
