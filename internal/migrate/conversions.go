package migrate

import (
	"bytes"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// conversion changes the JSON of a struct or map from an earlier shape to the next one. It must leave later shapes alone.
type conversion func(object)

// nameOf returns the name of a type with that of its package.
func nameOf[T any]() string { return reflect.TypeFor[T]().String() }

// listConversions returns the conversions of each type by nameOf, the oldest first. To change a stored type, append
// one, and raise api.Level.
func listConversions() map[string][]conversion {
	pullSecret := rename("pull_auth", "pull_secret")

	return map[string][]conversion{
		nameOf[api.Meta](): {drop("successor")},

		// Apps, jobs and pods. The default seccomp profile now allows 32-bit programs.
		nameOf[api.PodTemplate](): {pullSecret, listInitContainers},
		nameOf[api.Defaults]():    {pullSecret},
		nameOf[api.Health]():      {splitGRPC},
		nameOf[api.Check]():       {splitGRPC},
		nameOf[api.Mount]():       {rename("memory", "in_memory")},
		nameOf[api.Security]():    {replace("seccomp", "32bit", api.ProfileDefault)},
		nameOf[api.Scale]():       {rename("cpu", "cpu_percent"), rename("memory", "memory_percent")},
		nameOf[api.App]():         {addRolloutDefaults},
		nameOf[api.AppStatus]():   {drop("held_secrets")},
		nameOf[api.Rollout]():     {rename("asked", "contents_hash"), drop("suspicions")},
		nameOf[api.Job]():         {rehashJob},
		nameOf[api.JobStatus]():   {rename("asked", "last_intent"), rename("ticked", "scheduled_until")},
		nameOf[api.PodSpec]():     {rename("powers", "policy")},
		nameOf[api.PodStatus]():   {drop("crowded")},
		nameOf[api.ContentSpec](): {addKeyVersions},
		nameOf[api.Image]():       {shareImage},

		// Volumes.
		nameOf[api.Backup]():       {splitSecretRef("secret")},
		nameOf[api.VolumeFrom]():   {splitSecretRef("secret")},
		nameOf[api.RestoreCheck](): {pullSecret},
		nameOf[api.VolumeStatus](): {mergeHold},
		nameOf[api.VolumeData]():   {drop("origin")},
		nameOf[api.BackupCheck]():  {drop("has_held")},

		// Routes and the network. A basic auth of name/key stays valid until its next change: with only the name, the
		// users in the secret's other keys could log in, too.
		nameOf[api.RouteSpec](): {drop("requires")},
		nameOf[api.RouteAuth](): {rename("basic", "basic_secret")},
		nameOf[api.ACME]():      {rename("ca", "ca_certificate"), splitSecretRef("external_account")},
		nameOf[api.ACMEZone]():  {splitSecretRef("secret")},

		// Nodes.
		nameOf[api.DrainStatus]():    {rename("left", "remaining"), rename("waits", "waiting_for")},
		nameOf[api.NodeVolumes]():    {rename("unknown", "orphaned")},
		nameOf[api.StoredVolume]():   {rename("freed", "deleting")},
		nameOf[api.NodePoolStatus](): {drop("surplus_since")},

		// Teams.
		nameOf[api.NamespaceSpec](): {rename("powers", "allow")},
		nameOf[api.TokenSpec]():     {listAdminRole},
		nameOf[api.SecretURL]():     {splitSecretRef("secret")},

		// A node's records of a pod. Shared packages cannot import their types, so renaming one of these turns its
		// conversions off without a compile error.
		"map[string]content.Value": {markValues},
		"plan.Record": {
			rename("lives", "containers"),
			rename("begun", "main_started"),
			rename("served", "was_ready"),
			rename("era", "lease_term"),
			rename("word", "acked_term"),
		},
		"plan.ContainerRecord": {
			rename("streak", "failures"),
			rename("until", "not_before"),
			rename("last", "last_exit"),
			rename("done", "completed"),
			rename("ending", "termination"),
		},
		"plan.Termination": {rename("since", "requested_at"), rename("why", "message")},
		"plan.Stop": {
			rename("since", "requested_at"),
			rename("signal", "signal_at"),
			drop("hooked"),
			drop("pre_stop_done"),
		},
	}
}

// rename renames a field.
func rename(from, to string) conversion {
	return func(o object) {
		if value, exists := o[from]; exists {
			o[to] = value
			delete(o, from)
		}
	}
}

// drop removes a field. It is only for what the cluster has derived, and never for what a user has declared.
func drop(field string) conversion {
	return func(o object) { delete(o, field) }
}

// replace changes one value of a text field.
func replace(field, from, to string) conversion {
	return func(o object) {
		if decode[string](o[field]) == from {
			o[field] = encode(to)
		}
	}
}

// readText returns the value of a field, if that is a string.
func (o object) readText(field string) (text string, isText bool) {
	return decode[string](o[field]), bytes.HasPrefix(o[field], []byte(`"`))
}

// splitSecretRef converts "shop/backup" or "backup" to an api.SecretRef.
func splitSecretRef(field string) conversion {
	return func(o object) {
		text, isText := o.readText(field)
		namespace, name, isQualified := strings.Cut(text, "/")

		switch {
		case !isText:
		case text == "":
			delete(o, field)
		case isQualified:
			o[field] = encode(api.SecretRef{Namespace: namespace, Name: name})
		default:
			o[field] = encode(api.SecretRef{Name: text})
		}
	}
}

// splitGRPC converts a check whose field grpc has the name of the service, or "" for the whole server.
func splitGRPC(check object) {
	service, isText := check.readText("grpc")
	if !isText {
		return
	}

	check["grpc"] = encode(true)
	if service != "" {
		check["grpc_service"] = encode(service)
	}
}

// listInitContainers converts a map of init containers, which ran in alphabetical order, to a list.
func listInitContainers(template object) {
	byName := decode[map[string]object](template["init"])
	if byName == nil {
		return
	}

	list := []object{}

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		container := object{"name": encode(name)}
		maps.Copy(container, byName[name])
		list = append(list, container)
	}

	template["init"] = encode(list)
}

// listAdminRole converts role = "admin". Only join tokens have a role now.
func listAdminRole(token object) {
	if decode[string](token["role"]) == api.RoleAdmin {
		delete(token, "role")
		token["roles"] = encode([]string{api.RoleAdmin})
	}
}

// addKeyVersions gives the version of a config the versions of its keys, because the provider computes refs with them.
// Those of a secret would need the cluster's keys, so its refs go on naming the hash of the whole version.
func addKeyVersions(content object) {
	of := decode[string](content["of"])
	if content["key_versions"] != nil || content["keys"] == nil || !strings.HasPrefix(of, "config/") {
		return
	}

	stored := decode[api.ContentSpec](encode(content))

	var config api.ConfigSpec
	config.Data, config.BinaryData = stored.SplitData(stored.Data)

	content["key_versions"] = encode(config.Content(of).KeyVersions)
}

// shareImage converts a loaded image that belonged to the cluster, and had one reference, to a shared one. Nodes have it
// under another name, so it is lost until somebody loads it again. That also restores a second tag of its digest.
func shareImage(image object) {
	meta, spec := decode[object](image["meta"]), decode[object](image["spec"])

	reference, err := api.ParseImage(decode[string](spec["reference"]))
	if err != nil || meta == nil {
		return
	}

	shared := api.ImageSpec{
		Repository: reference.Name(),
		Digest:     decode[string](spec["digest"]),
		Shared:     true,
		Approved:   true, // only administrators could load images
		Size:       decode[int64](spec["size"]),
		LoadedAt:   decode[api.Meta](image["meta"]).WrittenAt,
	}
	if reference.Tag != "" {
		shared.Tags = []string{reference.Tag}
	}

	meta["name"] = encode(api.NewImageName(shared))
	meta["namespace"] = encode(api.SharedImageNamespace)
	image["meta"] = encode(meta)
	image["spec"] = encode(shared)
}

// mergeHold converts the three fields that decided whether pods may mount a volume to an api.VolumeHold. Without it,
// pods that waited for a user's choice after a restore would start on data that may be outdated.
func mergeHold(status object) {
	hold := api.VolumeHold{CheckID: decode[string](status["check_request"])}

	switch unconfirmed := decode[api.Reason](status["unconfirmed"]); {
	case unconfirmed == api.ReasonNodesUnreported:
		hold.State = api.HoldAwaitingNodes
	case unconfirmed != "":
		hold.State = api.HoldAmbiguous
	case decode[bool](status["accepts_empty"]):
		hold.State = api.HoldReleased
	case hold.CheckID != "":
		hold.State = api.HoldAwaitingBackups
	default:
		return
	}

	status["hold"] = encode(hold)

	delete(status, "unconfirmed")
	delete(status, "accepts_empty")
	delete(status, "check_request")
}
