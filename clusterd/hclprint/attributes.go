package hclprint

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// To link a name is to replace it with a Terraform reference, if the named object is printed too. p.module is set when
// the objects do not exist yet and are printed as a new module. It is nil for those of a cluster.

// firstAttributes are the attributes at the beginning of a resource. The others follow in the
// order of the API.
var firstAttributes = []string{
	"name", "namespace", "description", "app", "image", "command", "args", "schedule", "time_zone", "replicas",
	"scale", "per_node", "stateful",
	"cpu", "memory", "limits", "ports", "env", "secrets", "configs", "files", "mounts", "health",
}

// listAttributes returns the attributes that declare an object, and the variables that they
// refer to.
func (p *printer) listAttributes(o api.Any) (attributes object, variables []string) {
	m := o.GetMeta()
	spec := toObject(o.GetSpec())

	switch o := o.(type) {
	case *api.App:
		p.linkPod(m.Namespace, spec)
	case *api.Job:
		p.linkPod(m.Namespace, spec)
	case *api.Service:
		// An early service names its app as text, so that Terraform creates it without waiting for the app.
		// So does one with apps or publish_not_ready, whose pods need the name to find each other.
		if !api.Deref(p.module).EarlyServices[o.Ref()] && !api.Deref(o.Spec.PublishNotReady) {
			spec.replace("app", func(name string) any { return p.linkName(api.Apps.Ref(m.Namespace, name)) })
		}
	case *api.Route:
		spec = p.linkRoute(o, spec)
	case *api.Volume:
		spec.replace("node", func(name string) any { return p.linkName(api.Nodes.Ref("", name)) })

		spec.get("driver").replace("secret", func(name string) any {
			return p.linkName(api.Secrets.Ref(m.Namespace, name))
		})
		p.linkSecret(spec.get("backup").get("secret"), api.Deref(o.Spec.Backup).Secret.Resolve(m.Namespace))
		p.linkSecret(spec.get("from").get("secret"), api.Deref(o.Spec.From).Secret.Resolve(m.Namespace))
	case *api.Secret:
		if p.module != nil {
			spec = p.module.renameValues(spec)
		} else {
			spec, variables = p.replaceValues(o, spec)
		}
	case *api.Token:
		spec, variables = p.replaceTokenSecret(o, spec)
	}

	attributes = object{{"name", m.Name}}
	if m.Namespace != "" {
		attributes = append(attributes, attribute{"namespace", p.linkName(api.Namespaces.Ref("", m.Namespace))})
	}

	attributes = append(attributes, spec...)
	slices.SortStableFunc(attributes, func(a, b attribute) int { return rankAttribute(a.name) - rankAttribute(b.name) })

	if len(m.Labels) > 0 {
		attributes = append(attributes, attribute{"labels", toObject(m.Labels)})
	}

	return attributes, variables
}

// toObject returns the fields of a struct or map of the API, as in its JSON.
func toObject(v any) object {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(err) // all types of the API can be marshaled
	}

	return parse(raw)
}

func rankAttribute(name string) int {
	if i := slices.Index(firstAttributes, name); i >= 0 {
		return i
	}

	return len(firstAttributes)
}

// linkName returns the name of an object: as a reference if its resource is printed, too.
func (p *printer) linkName(ref api.Ref) any {
	if address := p.addresses[ref]; address != "" {
		return expression(address + ".name")
	}

	return ref.Name
}

// linkSecret replaces the name in an api.SecretRef by a reference to the secret that it means.
func (p *printer) linkSecret(attributes object, secret api.Ref) {
	attributes.replace("name", func(string) any { return p.linkName(secret) })
}

// linkKey returns a reference to a key of a config or secret, such as db/url. Text of another form stays as it is,
// so that validation rejects what the user wrote.
func (p *printer) linkKey(kind, namespace, text string) any {
	name, key, version := api.ContentKey(text)
	address := p.addresses[api.Ref{Kind: kind, Namespace: namespace, Name: name}]
	if address == "" || key == "" {
		return text
	}

	// Text that pins a version must keep doing so. The values of refs include the version, while name does not.
	if version != "" {
		return expression(fmt.Sprintf(`%s.refs["%s"]`, address, escape(key)))
	}

	return expression(fmt.Sprintf(`"${%s.name}/%s"`, address, escape(key)))
}

// linkRoute replaces the names of services and of the secret by references. Services in the keys of
// weights become dependencies, because apply waits for their pods.
func (p *printer) linkRoute(r *api.Route, spec object) object {
	namespace := r.Meta.Namespace
	linkService := func(name string) any { return p.linkName(api.Services.Ref(namespace, name)) }
	spec.replace("service", linkService)
	spec.get("tls").replace("secret", func(name string) any { return p.linkName(api.Secrets.Ref(namespace, name)) })

	p.linkAuth(namespace, spec.get("defaults").get("auth"))

	var dependencies list
	for _, rule := range spec.get("paths") {
		rule.value.(object).replace("service", linkService)
		p.linkAuth(namespace, rule.value.(object).get("auth"))

		for _, weight := range rule.value.(object).get("services") {
			address := expression(p.addresses[api.Services.Ref(namespace, weight.name)])
			if address != "" && !slices.Contains(dependencies, any(address)) {
				dependencies = append(dependencies, address)
			}
		}
	}

	if len(dependencies) > 0 {
		spec = append(spec, attribute{"depends_on", dependencies})
	}

	return spec
}

// linkAuth replaces the names of the service and of the secret of a login by references.
func (p *printer) linkAuth(namespace string, auth object) {
	auth.replace("service", func(name string) any { return p.linkName(api.Services.Ref(namespace, name)) })
	auth.replace("basic_secret", func(name string) any { return p.linkName(api.Secrets.Ref(namespace, name)) })
}

// linkPod replaces the names of other objects in a pod template by references.
func (p *printer) linkPod(namespace string, template object) {
	template.replace("pull_secret", func(name string) any { return p.linkName(api.Secrets.Ref(namespace, name)) })
	p.linkContainer(namespace, template)

	for _, container := range template.get("sidecars") {
		p.linkContainer(namespace, container.value.(object))
	}

	if i := template.index("init"); i >= 0 {
		for _, container := range template[i].value.(list) {
			p.linkContainer(namespace, container.(object))
		}
	}
}

// linkContent is linkKey for containers. In a new module it refers to the version, because the plan
// would warn that the name does not exist yet.
func (p *printer) linkContent(kind, namespace, text string) any {
	name, key, _ := api.ContentKey(text)
	address := p.addresses[api.Ref{Kind: kind, Namespace: namespace, Name: name}]
	if p.module != nil && address != "" && key != "" {
		return expression(fmt.Sprintf(`%s.refs["%s"]`, address, escape(key)))
	}

	return p.linkKey(kind, namespace, text)
}

// linkMount is linkContent for a whole config or secret.
func (p *printer) linkMount(kind, namespace, text string) any {
	name, _, version := api.ContentKey(text)
	address := p.addresses[api.Ref{Kind: kind, Namespace: namespace, Name: name}]

	switch {
	// A mount cannot name a key, as in db/url. A link would drop the key, and hide the mistake from validation.
	case address == "" || strings.Contains(text, "/"):
		return text
	case p.module != nil || version != "":
		return expression(address + ".ref")
	}

	return expression(address + ".name")
}

func (p *printer) linkContainer(namespace string, container object) {
	secretKey := func(text string) any { return p.linkContent(api.Secrets.Name, namespace, text) }
	configKey := func(text string) any { return p.linkContent(api.Configs.Name, namespace, text) }
	container.get("secrets").replaceAll(secretKey)
	container.get("configs").replaceAll(configKey)

	for _, file := range container.get("files") {
		file.value.(object).replace("secret", secretKey)
		file.value.(object).replace("config", configKey)
	}

	for _, mount := range container.get("mounts") {
		m := mount.value.(object)
		m.replace("secret", func(text string) any { return p.linkMount(api.Secrets.Name, namespace, text) })
		m.replace("config", func(text string) any { return p.linkMount(api.Configs.Name, namespace, text) })

		if !m.has("size") { // with a size, each member of a stateful app gets its own volume
			m.replace("volume", func(name string) any { return p.linkName(api.Volumes.Ref(namespace, name)) })
		}
	}
}

// replaceValues replaces the values of a secret by variables, which are null by default: the
// secret then keeps its values.
func (p *printer) replaceValues(s *api.Secret, spec object) (_ object, variables []string) {
	var texts, binaries []string
	for _, key := range s.Status.Keys {
		_, isGenerated := s.Spec.Generate[key]

		switch {
		case isGenerated:
		case slices.Contains(s.Status.BinaryKeys, key):
			binaries = append(binaries, key)
		default:
			texts = append(texts, key)
		}
	}

	spec = spec.without("data", "binary_data", "hash")

	keep := ". Null keeps the current values."
	if len(texts) > 0 && len(binaries) > 0 {
		keep = ". Set the texts and the binary data, or neither: null for both keeps the current values."
	}

	add := func(attributeName, suffix, what string, keys []string) {
		if len(keys) > 0 {
			what += ": " + strings.Join(keys, ", ")
		}

		name := p.chooseAddress("var", toLabel(s.Meta.Name)+suffix)
		spec = append(spec, attribute{attributeName, expression(name)})
		variables = append(variables, formatVariable(name, "map(string)", what+keep))
	}

	areUnknown := len(s.Status.Keys)+len(s.Spec.Generate) == 0 // for a moment after the creation
	if len(texts) > 0 || areUnknown {
		add("data_wo", "_secret", "Texts of secret "+s.Meta.Name, texts)
	}

	if len(binaries) > 0 {
		add("binary_data_wo", "_secret_binary", "Binary data of secret "+s.Meta.Name+" in base64", binaries)
	}

	return spec, variables
}

// replaceTokenSecret replaces the hash of a token by a variable with its secret, which is null
// by default: the token then keeps its secret. It removes the fields of join tokens.
func (p *printer) replaceTokenSecret(t *api.Token, spec object) (_ object, variables []string) {
	name := p.chooseAddress("var", toLabel(t.Meta.Name)+"_token_secret")
	spec = append(spec.without("hash", "name", "max_uses"), attribute{"secret_wo", expression(name)})
	if i := spec.index("roles"); i >= 0 {
		for j, role := range t.Spec.Roles {
			spec[i].value.(list)[j] = p.linkRole(role)
		}
	}

	description := "Secret of token " + t.Meta.Name + ". Null keeps the current one."

	return spec, []string{formatVariable(name, "string", description)}
}

// linkRole returns a role of a token, such as shop/viewer, with a reference to the role's name.
func (p *printer) linkRole(role string) any {
	namespace, name := api.SplitRole(role)
	link, isLink := p.linkName(api.Roles.Ref("", name)).(expression)

	switch {
	case !isLink:
		return role
	case namespace != "":
		return expression(fmt.Sprintf(`"%s/${%s}"`, escape(namespace), link))
	default:
		return link
	}
}

func formatVariable(address, typeName, description string) string {
	return fmt.Sprintf("variable %q {\ndescription = %s\ntype = %s\nephemeral = true\ndefault = null\n}\n",
		strings.TrimPrefix(address, "var."), quote(description), typeName)
}
