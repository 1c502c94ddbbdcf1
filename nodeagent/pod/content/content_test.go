package content

import (
	"context"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	value    = "hunter2-swordfish"
	keystore = "\xfe\xed\xfe\xed\x00\r\n"
)

func podWithContents(uid string) *api.Pod {
	p := &api.Pod{Meta: api.Meta{Namespace: "shop", Name: "web", UID: uid}}
	p.Spec.Contents = map[string]string{"secret/db": "h1", "config/web": "h2"}

	return p
}

// Values that were fetched once are available after a restart, encrypted on disk, and
// removed with the pod.
func TestPodStartsWithoutTheControlPlane(t *testing.T) {
	dir := t.TempDir()
	asked := 0
	up := func(_ context.Context, namespace, of, hash string) (map[string]Value, error) {
		asked++

		return NewValues(api.ContentVersion{
			Data:       map[string]string{"url": value, "where": namespace + " " + of + " " + hash},
			BinaryData: map[string]string{"key.jks": base64.StdEncoding.EncodeToString([]byte(keystore)), "empty": ""},
		})
	}
	down := func(context.Context, string, string, string) (map[string]Value, error) {
		return nil, errors.New("cannot reach")
	}

	first := New(dir, nil, up)
	for range 2 {
		v, err := first.Get(t.Context(), podWithContents("u1"))
		if err != nil || v["secret/db"]["where"].Text != "shop secret/db h1" ||
			v["config/web"]["where"].Text != "shop config/web h2" {
			t.Fatalf("values are %v (error %v), want those of the versions h1 and h2", v, err)
		}
	}

	if asked != 2 {
		t.Errorf("fetched %d times, want once for each of the two versions", asked)
	}

	again := New(dir, nil, down)

	v, err := again.Get(t.Context(), podWithContents("u1"))
	if err != nil || v["secret/db"]["url"].Text != value || string(v["secret/db"]["key.jks"].Bytes()) != keystore ||
		v["secret/db"]["empty"].Binary == nil {
		t.Errorf("values after a restart are %v (error %v), want the saved ones", v, err)
	}

	if _, err := again.Get(t.Context(), podWithContents("u2")); err == nil ||
		!strings.Contains(err.Error(), "get config web: cannot reach") {
		t.Errorf("error for another pod is %v, want that the server cannot be reached", err)
	}

	files, err := os.ReadDir(dir)
	if err != nil || len(files) != 2 {
		t.Fatalf("the directory has %d files (error %v), want 2", len(files), err)
	}

	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		st, _ := os.Stat(path)
		b, err := os.ReadFile(path)
		if err != nil || st.Mode().Perm() != 0o600 || strings.Contains(string(b), value) {
			t.Errorf("%s has mode %v (error %v), want 0600 and no value in clear text", f.Name(), st.Mode(), err)
		}
	}

	if err := os.Rename(again.path("u1"), again.path("u3")); err != nil {
		t.Fatal(err)
	}

	if v := New(dir, nil, down).Cached(podWithContents("u3")); v != nil {
		t.Error("one pod's file opens as another's")
	}

	if err := errors.Join(again.Remove("u1"), again.Remove("u3")); err != nil {
		t.Fatal(err)
	}

	if v := again.Cached(podWithContents("u1")); v != nil {
		t.Error("a pod's values outlive it")
	}

	if left, _ := filepath.Glob(filepath.Join(dir, "*"+ext)); len(left) > 0 {
		t.Errorf("files left behind: %v, want none", left)
	}
}

func TestStoredCopyStaysWithinTheBudget(t *testing.T) {
	fetches := 0
	store := New(t.TempDir(), nil, func(context.Context, string, string, string) (map[string]Value, error) {
		fetches++
		return map[string]Value{"k": {Text: strings.Repeat("\x01", 500_000)}}, nil
	})

	pod := podWithContents("u1")
	pod.Spec.Contents = map[string]string{"config/a": "1", "config/b": "1", "config/c": "1"}

	if _, err := store.Get(t.Context(), pod); !errors.Is(err, ErrTooLarge) || fetches != 2 {
		t.Errorf("got %v after %d requests, want ErrTooLarge after 2", err, fetches)
	}

	pod.Spec.Contents = map[string]string{"config/a": "1"}
	if _, err := store.Get(t.Context(), pod); err != nil {
		t.Fatal(err)
	}

	if sealed, err := os.ReadFile(store.path("u1")); err != nil || int64(len(sealed)) > pod.Spec.FileBudget() {
		t.Errorf("got %d bytes (%v), want at most %d", len(sealed), err, pod.Spec.FileBudget())
	}
}

func TestKeyIsOpenedAgainAfterAnError(t *testing.T) {
	s := New(t.TempDir(), nil, nil)

	obstacle := filepath.Join(s.dir, keyFile)
	if err := os.Mkdir(obstacle, 0o700); err != nil {
		t.Fatal(err)
	}

	if s.SaveIdentity("u1", api.PodIdentity{}) == nil {
		t.Fatal("saved without a key, want an error")
	}

	if err := errors.Join(os.Remove(obstacle), s.SaveIdentity("u1", api.PodIdentity{})); err != nil {
		t.Errorf("got %v after the cause has gone, want no error", err)
	}
}

func TestTokensLeaveTheNodeWithTheirPod(t *testing.T) {
	dir := t.TempDir()
	s := New(dir, nil, nil)

	if err := errors.Join(s.SaveIdentity("u1", api.PodIdentity{}), s.Remove("u1")); err != nil {
		t.Fatal(err)
	}

	if left, _ := filepath.Glob(filepath.Join(dir, "*"+ext)); len(left) > 0 {
		t.Errorf("files left behind: %v, want none", left)
	}
}
