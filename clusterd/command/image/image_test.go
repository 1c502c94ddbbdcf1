package image

import (
	"strings"
	"testing"
)

func TestOneNameLoadsOneImageOfDocker(t *testing.T) {
	for image, want := range map[string]string{
		"web":                "web:latest",
		"localhost:5000/web": "localhost:5000/web:latest",
		"shop/web:1":         "shop/web:1",
		"web@sha256:ab":      "web@sha256:ab",
	} {
		if got := addDefaultTag(image); got != want {
			t.Errorf("%s: got %s, want %s", image, got, want)
		}
	}
}

func TestNameInPlaceOfFilePointsToDocker(t *testing.T) {
	_, err := openArchive(t.Context(), "web:1")
	if err == nil || !strings.Contains(err.Error(), "add --from-docker") {
		t.Errorf("got %v, want the way out", err)
	}
}
