package debversion

import "testing"

func TestConvert(t *testing.T) {
	for version, want := range map[string]string{
		"0.1.0":                      "0.1.0",
		"v0.1.0-rc1":                 "0.1.0~rc1",
		"0.1.0~rc1":                  "0.1.0~rc1",
		"0.1.0-rc1-3-g1a2b3c4-dirty": "0.1.0~rc1+3.g1a2b3c4+dirty",
		"1a2b3c4":                    "0~git.1a2b3c4",
		"0~git.1a2b3c4":              "0~git.1a2b3c4",
	} {
		if got := Convert(version); got != want {
			t.Errorf("%s: got %s, want %s", version, got, want)
		}
	}
}
