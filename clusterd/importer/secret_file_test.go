package importer

import "testing"

func TestOnlyDocumentsKeepWordsThatLookLikeKeys(t *testing.T) {
	const random = "cg8StVXbQJ0gPvMd9o7yrg4Tq1Zk2Lm8"

	for name, c := range map[string]struct {
		text     string
		isSecret bool
	}{
		"dashboard":            {`{"uid": "` + random + `"}`, false},
		"key in one line":      {random + "\n", true},
		"key in several lines": {random + "\n" + random + "\n", true},
		"gossip key of Consul": {`{"encrypt": "` + random + `"}`, true},
		"env file":             {"# mail\nSENDGRID_KEY=7c9e6679-7425-40de-944b-e07fc1f90ae7\n", true},
	} {
		if got := new(Result).findFileSecrets(Position{}, "file", c.text); (len(got) > 0) != c.isSecret {
			t.Errorf("%s: got the secrets %v, want some: %t", name, got, c.isSecret)
		}
	}
}
