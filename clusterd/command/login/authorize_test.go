package login

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
)

// TestCallbackNeedsTheState checks that another page or program can neither insert its code nor end the login.
func TestCallbackNeedsTheState(t *testing.T) {
	results := make(chan url.Values, 1)
	callback := newCallback("s1", results)

	for _, query := range []string{
		"code=evil", "code=evil&state=s2", "error=no", "code=own&state=s1", "code=late&state=s1",
	} {
		callback(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/?"+query, nil))
	}

	if len(results) == 0 || (<-results).Get("code") != "own" {
		t.Error("want the first code with the state")
	}
}
