package migrate

import (
	"bytes"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"reflect"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// addRolloutDefaults gives the current rollout of an app the defaults of cpu and memory that its pods have. Without
// them, its controller would not recognize the revision, and a change of replicas would replace all pods.
func addRolloutDefaults(app object) {
	status := decode[object](app["status"])
	rollout := decode[object](status["rollout"])

	isCurrent := rollout != nil && decode[int64](rollout["generation"]) == decode[api.Meta](app["meta"]).Generation
	if !isCurrent || rollout["defaults"] != nil {
		return
	}

	var declared, effective api.PodTemplate
	if Unmarshal(app["spec"], &declared) != nil || Unmarshal(app["effective"], &effective) != nil {
		return
	}

	if defaults := api.DefaultsOf(declared, effective); defaults != (api.Defaults{}) {
		rollout["defaults"] = encode(defaults)
		status["rollout"] = encode(rollout)
		app["status"] = encode(status)
	}
}

// rehashJob gives a job that has run with its current template the revision that today's build computes for it. A
// revision is a hash of JSON, so a renamed field changes it, and a database migration would run a second time.
//
// Apps need no such conversion: their controller recognizes a revision by the spec that its rollout has kept.
func rehashJob(job object) {
	status := decode[object](job["status"])

	revision := decode[string](status["revision"])
	if revision == "" {
		return
	}

	// 99eab551 has no migration. If it has read the job, it has hashed the template without the renamed fields.
	withoutRenamed := decode[api.JobSpec](job["effective"]).Revision()
	if revision != hashStoredTemplate(job["effective"]) && revision != withoutRenamed {
		return
	}

	var effective api.JobSpec
	if Unmarshal(job["effective"], &effective) != nil {
		return
	}

	if today := effective.Revision(); today != revision {
		status["revision"] = encode(today)
		job["status"] = encode(status)
	}
}

// hashStoredTemplate returns the revision that the build that has stored an effective spec computed for it. That build
// has hashed the same fields in the same order: those of the template, and then the triggers.
func hashStoredTemplate(effective json.RawMessage) string {
	ofJob := wire.MembersOf(reflect.TypeFor[api.JobSpec]())
	ofTemplate := wire.MembersOf(reflect.TypeFor[api.PodTemplate]())

	var hashed []string

	// A map would lose the order of the fields.
	members := jsontext.NewDecoder(bytes.NewReader(effective))
	for _, err := members.ReadToken(); err == nil && members.PeekKind() == '"'; {
		token, _ := members.ReadToken() // it fails only for a duplicate name, and then ReadValue fails, too
		name := token.String()

		var value jsontext.Value

		value, err = members.ReadValue()
		if ofJob[name] == nil || ofTemplate[name] != nil || name == "triggers" {
			hashed = append(hashed, fmt.Sprintf("%q:%s", name, value))
		}
	}

	var escaped bytes.Buffer
	json.HTMLEscape(&escaped, []byte("{"+strings.Join(hashed, ",")+"}"))
	sum := sha256.Sum256(escaped.Bytes())

	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:]))[:6]
}
