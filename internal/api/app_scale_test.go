package api

import (
	"encoding/json"
	"errors"
	"testing"
)

func TestValidateScale(t *testing.T) {
	const volume = `,"mounts":{"/data":{"volume":"data"}}`

	for fields, wantPath := range map[string]string{
		`"scale":{"min":0,"max":5,"requests":20,"idle":"15m"}`:   "",
		`"scale":{"min":0,"max":5,"cpu_percent":70}`:             "",
		`"scale":{"min":2,"max":5,"requests":20,"idle":"15m"}`:   "",
		`"scale":{"min":0,"max":1}` + volume:                     "",
		`"scale":{"min":0,"max":1},"update":{"min_available":1}`: "",

		`"scale":{"min":0,"max":5}`:                    "scale.cpu_percent",
		`"scale":{"min":0,"max":0,"requests":20}`:      "scale.max",
		`"scale":{"min":-1,"max":1}`:                   "scale.min",
		`"scale":{"max":5,"requests":0}`:               "scale.requests",
		`"scale":{"max":5,"requests":20,"idle":"15m"}`: "scale.idle",
		`"scale":{"min":0,"max":1,"idle":"0s"}`:        "scale.idle",
	} {
		var spec AppSpec
		if err := json.Unmarshal([]byte(`{"image":"web:1",`+fields+`}`), &spec); err != nil {
			t.Fatal(err)
		}

		gotPath := ""

		errs, isInvalid := errors.AsType[Errors](spec.Validate())
		if isInvalid {
			gotPath = errs[0].Path
		}

		if gotPath != wantPath {
			t.Errorf("%s: got %v, want a violation at %q", fields, errs, wantPath)
		}
	}
}
