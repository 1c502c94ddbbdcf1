package hclprint

import (
	"crypto/rand"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/hcl/v2/hclwrite"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Module is a whole configuration for objects that do not exist yet. Texts in their specs can have
// placeholders for expressions. The zero value is an empty module.
type Module struct {
	// Objects without a namespace are printed without one, and so get that of the provider.
	Objects   []api.Any
	Variables []Variable
	// DependsOn has the objects that each object waits for. Those that are not in Objects are left out.
	DependsOn map[api.Ref][]api.Ref
	// EarlyServices name their app as text, so that Terraform does not wait for the app to create them.
	EarlyServices map[api.Ref]bool

	prefix      string // of all placeholders; random, so that no input can contain one
	pattern     *regexp.Regexp
	expressions []string
}

// Variable is an input variable of the type string.
type Variable struct {
	Name        string
	Description string
	Default     *string // nil if the variable is required
	// IsSecret keeps the value out of plans and states. Only secrets can use such a variable.
	IsSecret bool
}

// Embed returns a placeholder that Print replaces by an expression, such as var.tag. It can be a whole
// value or a part of a text, but not a key. It has only lower-case letters and digits, so it is valid
// wherever a word is.
func (m *Module) Embed(expr string) string {
	if m.pattern == nil {
		m.prefix = newPrefix()
		m.pattern = regexp.MustCompile(m.prefix + `\d{6}`)
	}

	m.expressions = append(m.expressions, expr)

	return fmt.Sprintf("%s%06d", m.prefix, len(m.expressions)-1)
}

// newPrefix returns a random prefix for placeholders. Its letters cannot spell a word such as token or pwd, and it
// has no digits. Otherwise an import would now and then take a placeholder for a secret, or for the name of one.
func newPrefix() string {
	const letters = "bcdfghjklmnqrvxz"

	toLetter := func(r rune) rune { return rune(letters[int(r)%len(letters)]) }

	return "x" + strings.Map(toLetter, rand.Text()[:12])
}

// EmbedFile returns a placeholder for the contents of a file, by its path in the module with slashes.
// Binary data is encoded as base64.
func (m *Module) EmbedFile(path string, isBinary bool) string {
	function := "file"
	if isBinary {
		function = "filebase64"
	}

	return m.Embed(function + `("${path.module}/` + escape(path) + `")`)
}

// FindPlaceholders returns the start and end of each placeholder in a text.
func (m *Module) FindPlaceholders(text string) [][]int {
	if m.pattern == nil {
		return nil
	}

	return m.pattern.FindAllStringIndex(text, -1)
}

// ReplacePlaceholders replaces each placeholder in a text.
func (m *Module) ReplacePlaceholders(text string, by func(placeholder string) string) string {
	if m.pattern == nil {
		return text
	}

	return m.pattern.ReplaceAllStringFunc(text, by)
}

// Expression returns the expression of a placeholder, or "" for any other text.
func (m *Module) Expression(placeholder string) string {
	digits, hasPrefix := strings.CutPrefix(placeholder, m.prefix)

	// Embed writes the index with six digits. 31 bits fit into an int on every platform.
	i, err := strconv.ParseUint(digits, 10, 31)
	if !hasPrefix || err != nil || len(digits) != 6 || int(i) >= len(m.expressions) {
		return ""
	}

	return m.expressions[i]
}

const requiredProviders = `terraform {
required_providers {
clusterd = { source = "clusterd/clusterd" }
}
}
`

// Print prints the provider's source, the variables, and a resource for each object. Values of secrets
// without a placeholder are left out.
func (m *Module) Print(w io.Writer) error {
	p := newPrinter(m.Objects)
	p.module = m

	blocks := []string{requiredProviders}
	for _, v := range m.Variables {
		blocks = append(blocks, v.format())
	}

	for _, o := range m.Objects {
		// The second result has generated variables. Secrets in a module need none, because they use m.Variables.
		resource, _ := p.formatResource(o)
		blocks = append(blocks, m.interpolate(resource))
	}

	_, err := w.Write(hclwrite.Format([]byte(strings.Join(blocks, "\n"))))

	return err
}

func (v Variable) format() string {
	var b strings.Builder
	fmt.Fprintf(&b, "variable %q {\n", v.Name)

	if v.Description != "" {
		fmt.Fprintf(&b, "description = %s\n", quote(v.Description))
	}

	b.WriteString("type = string\n")

	if v.Default != nil {
		fmt.Fprintf(&b, "default = %s\n", quote(*v.Default))
	}

	if v.IsSecret {
		b.WriteString("sensitive = true\nephemeral = true\n")
	}

	return b.String() + "}\n"
}

// interpolate replaces the placeholders inside of quotes and heredocs.
func (m *Module) interpolate(hcl string) string {
	var b strings.Builder

	end := 0
	for _, at := range m.FindPlaceholders(hcl) {
		before := hcl[end:at[0]]
		plain := strings.TrimRight(before, "$")
		b.WriteString(plain)

		if dollars := before[len(plain):]; dollars != "" { // $${ would be an escape
			b.WriteString(`${"` + dollars + `"}`)
		}

		b.WriteString("${" + m.Expression(hcl[at[0]:at[1]]) + "}")
		end = at[1]
	}

	return b.String() + hcl[end:]
}

// unquote replaces the texts that are only a placeholder by its expression.
func (m *Module) unquote(v any) any {
	switch v := v.(type) {
	case string:
		if expr := m.Expression(v); expr != "" {
			return expression(expr)
		}
	case list:
		for i := range v {
			v[i] = m.unquote(v[i])
		}
	case object:
		for i := range v {
			v[i].value = m.unquote(v[i].value)
		}
	}

	return v
}

// renameValues turns the values of a secret into write-only attributes. It drops those without a placeholder, so that
// no secret is printed.
func (m *Module) renameValues(spec object) object {
	isLiteral := func(a attribute) bool {
		text, _ := a.value.(string)
		return len(m.FindPlaceholders(text)) == 0
	}

	for _, name := range []string{"data", "binary_data"} {
		if i := spec.index(name); i >= 0 {
			spec[i] = attribute{name + "_wo", slices.DeleteFunc(spec.get(name), isLiteral)}
		}
	}

	return spec
}

// completeAttributes adds the expressions and the dependencies of the module to a resource.
func (p *printer) completeAttributes(ref api.Ref, attributes object) object {
	p.module.unquote(attributes)

	var dependencies list
	if i := attributes.index("depends_on"); i >= 0 {
		dependencies = attributes[i].value.(list)
	}

	for _, other := range p.module.DependsOn[ref] {
		address := expression(p.addresses[other])
		if address != "" && !slices.Contains(dependencies, any(address)) {
			dependencies = append(dependencies, address)
		}
	}

	if len(dependencies) == 0 {
		return attributes
	}

	return append(attributes.without("depends_on"), attribute{"depends_on", dependencies})
}
