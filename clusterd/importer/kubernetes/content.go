package kubernetes

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (c *converter) convertConfigMap(o *object) {
	config := api.Configs.Make()
	config.Spec.Data = readLabels(o.root.Get("data"))
	o.values = maps.Clone(config.Spec.Data)

	for _, entry := range o.root.Get("data").Entries() {
		c.result.Locate(o.ref, "data."+entry.Name, entry.Position)
	}

	// The importer looks up the positions of all keys as data.KEY, also those of binary ones.
	for _, entry := range o.root.Get("binaryData").Entries() {
		importer.Put(&config.Spec.BinaryData, entry.Name, base64.StdEncoding.EncodeToString(decode(entry)))
		c.result.Locate(o.ref, "data."+entry.Name, entry.Position)
	}

	c.add(o, config)
}

func decode(n *node) []byte {
	data, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(n.Text()), ""))
	if err != nil {
		n.Fail("must be base64 text: encode it, or move it to a field for plain text, such as stringData")
	}

	return data
}

// secretValue is a value of a Secret, and where the input has it.
type secretValue struct {
	at   importer.Position
	text string
}

func (c *converter) convertSecret(o *object) {
	if o.root.Get("type").Text() == "kubernetes.io/service-account-token" {
		o.leaveOut("left out: %s", noAPI)
		return
	}

	values := map[string]secretValue{}
	for _, entry := range o.root.Get("data").Entries() {
		values[entry.Name] = secretValue{entry.Position, string(decode(entry))}
	}

	// stringData comes last, because it overrides data in Kubernetes.
	for _, entry := range o.root.Get("stringData").Entries() {
		values[entry.Name] = secretValue{entry.Position, entry.Text()}
	}

	c.splitDockerConfig(values)

	secret := api.Secrets.Make()
	secret.Spec.Data = map[string]string{}

	for _, key := range importer.SortedKeys(values) {
		value := values[key]
		importer.Put(&o.values, key, value.text)

		if utf8.ValidString(value.text) && !strings.ContainsRune(value.text, 0) {
			secret.Spec.Data[key] = c.declareSecret(o, key, value, "")
		} else {
			importer.Put(&secret.Spec.BinaryData, key, c.declareSecret(o, key, value, ", as base64 text"))
		}
	}

	c.add(o, secret)
}

// declareSecret declares a Terraform variable for a key of a Secret, and returns the text that stands for it in a spec.
// Keys with the same password share a variable. Other values, such as a user and a database, do not, because they can
// be equal by chance.
func (c *converter) declareSecret(o *object, key string, value secretValue, format string) (placeholder string) {
	const minDistinct = 7 // bytes; shorter values are in other texts by chance

	isPassword := importer.IsSecretName(key) && value.text != ""
	if isPassword && c.passwords[value.text] != "" {
		return c.passwords[value.text]
	}

	placeholder = c.result.Declare(value.at, importer.Variable{
		Name:        o.ref.Name + "_" + key,
		Description: fmt.Sprintf("Key %s of secret %s%s", key, o.ref.Name, format),
		Default:     &value.text,
		IsSecret:    true,
	})

	if isPassword {
		c.passwords[value.text] = placeholder
	}

	// Remember the value, so that other fields which contain it are not printed.
	if len(value.text) >= minDistinct {
		c.secretValues = append(c.secretValues, value.text)
	}

	return placeholder
}

// splitDockerConfig replaces the login file of Docker by the keys that pull_secret needs.
func (c *converter) splitDockerConfig(values map[string]secretValue) {
	const key = ".dockerconfigjson"

	file, exists := values[key]
	if !exists {
		return
	}

	var config struct {
		Auths map[string]struct {
			Username string `json:"username"`
			Password string `json:"password"`
			Auth     []byte `json:"auth"` // USER:PASSWORD
		} `json:"auths"`
	}

	if json.Unmarshal([]byte(file.text), &config) != nil || len(config.Auths) == 0 {
		c.result.Report(
			file.at,
			"has no login: for pull_secret, give the secret the keys registry, username and password",
		)

		return
	}

	registry := importer.SortedKeys(config.Auths)[0]
	login := config.Auths[registry]
	username, password, _ := strings.Cut(string(login.Auth), ":")

	delete(values, key)
	values[api.PullRegistryKey] = secretValue{file.at, registry}
	values["username"] = secretValue{file.at, cmp.Or(login.Username, username)}
	values["password"] = secretValue{file.at, cmp.Or(login.Password, password)}

	c.result.Report(file.at, "becomes the keys registry, username and password, which hold one login: "+
		"add a secret for each further registry")
}

// content is a ConfigMap or Secret that a pod refers to.
type content struct {
	kind       string
	name       string  // of its counterpart, the config or secret that it becomes
	object     *object // nil if the input does not have it
	isOptional bool
	keys       []string // sorted
	binaryKeys []string
}

// findContent returns the ConfigMap or Secret of a reference such as a secretKeyRef.
func (c *converter) findContent(w *workload, kind string, reference *node) content {
	name := cmp.Or(reference.Get("secretName"), reference.Get("name")).Text()
	if name == "" {
		reference.Fail("must have the name of a %s", kind)
	}

	found := content{
		kind:       kind,
		name:       c.findName(kind, w.namespace, name),
		isOptional: reference.Get("optional").Bool(),
	}

	o := c.byID[id{kind, w.namespace, name}]
	if o == nil {
		return found
	}

	var data, binary map[string]string

	switch counterpart := o.counterpart.(type) {
	case *api.Config:
		data = counterpart.Spec.Data
		binary = counterpart.Spec.BinaryData
	case *api.Secret:
		data = counterpart.Spec.Data
		binary = counterpart.Spec.BinaryData
	}

	found.object = o
	found.keys = importer.SortedKeys(api.MergeData(data, binary))
	found.binaryKeys = importer.SortedKeys(binary)

	return found
}

// useKey returns the reference to a key, such as db/url, or "" if the pod does not get the key.
// It adds the value to w.texts, the settings that later checks search, or an unresolved optional reference to w.absent.
// A required reference to an object outside the input is kept, because the user may create that separately.
func (s content) useKey(w *workload, key string, at *node) string {
	isKnown := slices.Contains(s.keys, key)

	switch {
	case isKnown:
		w.texts = append(w.texts, s.object.values[key])
	case s.isOptional:
		w.absent = append(w.absent, at)
		return ""
	case s.object != nil:
		at.Report("left out: %s %s does not have this key; add the key, and refer to it", s.kind, s.object.name)
		return ""
	}

	return s.name + "/" + key
}

// listKeys returns all keys for a pod. It reports if they are not known.
func (s content) listKeys(w *workload, at *node) []string {
	switch {
	case s.object != nil:
	case s.isOptional:
		w.absent = append(w.absent, at)
	default:
		at.Report("left out: the keys of %s %s are not known; add it to the input, or refer to each key by hand",
			s.kind, s.name)
	}

	return s.keys
}
