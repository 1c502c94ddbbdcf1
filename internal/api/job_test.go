package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestJobPromisesNoSingleWriterOfAHostDirectory(t *testing.T) {
	for writers, want := range map[string]string{"": "<nil>", WritersNode: "<nil>", WritersPod: "remove writers"} {
		var job JobSpec
		job.Image = "a:1"
		job.Mounts = map[string]Mount{"/data": {Host: "/srv/data", Writers: writers}}

		if got := fmt.Sprint(job.Validate()); !strings.Contains(got, want) {
			t.Errorf("writers = %q: got %s, want %s", writers, got, want)
		}
	}
}
