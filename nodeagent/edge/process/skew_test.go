//go:build linux

package process

import (
	"strings"
	"testing"
)

func TestEdgeFindsTheUnknownFieldsOfALaterAgent(t *testing.T) {
	body, err := readObjects(strings.NewReader(`{"routes":{"a/open":{"spec":{}},"a/new":{"spec":{"captcha":true}}}}`))
	if err != nil {
		t.Fatal(err)
	}

	if open, later := body.Routes["a/open"].Meta.Unknown, body.Routes["a/new"].Meta.Unknown; open != nil ||
		later == nil {
		t.Errorf("got the unknown fields %v and %v, want only spec.captcha", open, later)
	}
}
