package move

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// recordedFile is a volume.Incoming that keeps the last write.
type recordedFile struct {
	volume.Incoming
	content string
}

func (f *recordedFile) Write(_ context.Context, _ int64, data []byte) error {
	f.content = string(data)
	return nil
}

func (f *recordedFile) Finish(context.Context) (string, error) { return "digest", nil }

// TestTargetRefusesLateAndForeignWrites sends requests in order. None may change the file unless it is accepted.
func TestTargetRefusesLateAndForeignWrites(t *testing.T) {
	m := New(Config{})
	file := &recordedFile{}
	label := volume.Label{Namespace: "shop", Name: "data"}
	m.sessions.Store("id", &session{token: "t.id", moveID: "m", label: label, file: file})

	write := func(text string) []byte { return append(appendNumbers(nil, 0, int64(len(text))), text...) }

	for _, test := range []struct {
		name, volume, operation, query string
		body                           []byte
		isAccepted                     bool
	}{
		{"a write", "data", "write", "session=t.id&sequence=2", write("new"), true},
		{"the same again", "data", "write", "session=t.id&sequence=2", write("new"), true},
		{"an earlier write", "data", "write", "session=t.id&sequence=1", write("old"), false},
		{"an earlier session", "data", "write", "session=s.id&sequence=9", write("old"), false},
		{"another volume", "mail", "write", "session=t.id&sequence=9", write("other"), false},
		{"a length beyond the body", "data", "write", "session=t.id&sequence=3", write("cut")[:17], false},
		{"a negative length", "data", "write", "session=t.id&sequence=3", appendNumbers(nil, 0, -1), false},
		{"the end", "data", "finish", "session=t.id&sequence=4", nil, true},
		{"a write after the end", "data", "write", "session=t.id&sequence=5", write("late"), false},
	} {
		r := httptest.NewRequest(http.MethodPost, "/?move=m&"+test.query, bytes.NewReader(test.body))
		r.SetPathValue("namespace", "shop")
		r.SetPathValue("name", test.volume)
		r.SetPathValue("operation", test.operation)

		err := m.ServeTransfer(httptest.NewRecorder(), r)
		if (err == nil) != test.isAccepted || file.content != "new" {
			t.Errorf("%s: got the error %v and the content %q, want accepted = %t and new",
				test.name, err, file.content, test.isAccepted)
		}
	}
}
