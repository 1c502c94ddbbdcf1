package registry

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

func TestListVolumes(t *testing.T) {
	documents := map[string]string{}
	add := func(mediaType, body string) string {
		id := digest.FromString(body).String()
		documents[id] = body

		return fmt.Sprintf(`"mediaType":%q,"digest":%q,"size":%d`, mediaType, id, len(body))
	}

	config := add(v1.MediaTypeImageConfig, `{"config":{"Volumes":{"/data/":{},"log":{}}}}`)
	manifest := add(v1.MediaTypeImageManifest, `{"config":{`+config+`}}`)
	attestation := add(v1.MediaTypeImageManifest, `{}`)

	documents["1"] = `{"manifests":[{` + attestation + `,"platform":{"os":"unknown"}},{` + manifest + `}]}`
	add(v1.MediaTypeImageIndex, documents["1"])

	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", v1.MediaTypeImageIndex)
		_, _ = io.WriteString(w, documents[path.Base(r.URL.Path)])
	}))
	defer s.Close()

	image := strings.TrimPrefix(s.URL, "http://") + "/store:1"

	got, err := client(t, image).ListVolumes(t.Context(), image, Credentials{})
	if want := []string{"/data", "/log"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
}

// FuzzReadVolumes reads images all of whose parts are the same document, so each reference is a cycle.
func FuzzReadVolumes(f *testing.F) {
	f.Add(`{"manifests":[{"digest":"sha256:` + hex + `"}]}`)
	f.Add(`{"config":{"digest":"../.."}}`)
	f.Add(`{"config":{"Volumes":{"../a":{}}}}`)

	f.Fuzz(func(t *testing.T, document string) {
		paths, _ := ReadVolumes(
			v1.Descriptor{Digest: "sha256:" + hex},
			func(part v1.Descriptor) (io.ReadCloser, error) {
				if err := part.Digest.Validate(); err != nil {
					t.Errorf("got the digest %q, want a valid one", part.Digest)
				}

				return io.NopCloser(strings.NewReader(document)), nil
			},
		)

		if len(paths) > maxVolumes ||
			slices.ContainsFunc(paths, func(p string) bool { return p != path.Join("/", p) }) {
			t.Errorf("got %q, want at most %d clean paths", paths, maxVolumes)
		}
	})
}
