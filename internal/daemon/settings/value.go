package settings

import (
	"encoding/csv"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/spf13/pflag"
)

// value is the value of an attribute in the file.
type value struct {
	shape shape
	texts []string
}

type shape int

const (
	one   shape = iota + 1 // name = "web"
	list                   // join = ["10.0.0.1"]
	keyed                  // labels = { zone = "a" }; its texts are zone=a
)

// evaluate returns the value of an attribute, which must be a constant.
func evaluate(expr hcl.Expression) (v value, err error) {
	got, diags := expr.Value(nil)
	if diags.HasErrors() {
		return v, fmt.Errorf("%s: %s", diags[0].Summary, diags[0].Detail)
	}

	if got.IsNull() {
		return v, errors.New("null is not allowed: remove the line")
	}

	switch t := got.Type(); {
	case t.IsPrimitiveType():
		text, err := formatScalar(expr)
		return value{one, []string{text}}, err
	case t.IsTupleType():
		return evaluateList(expr)
	case t.IsObjectType():
		return evaluateMap(expr)
	default:
		return v, fmt.Errorf("must be a string, number, bool, list or map, got %s", t.FriendlyName())
	}
}

func evaluateList(expr hcl.Expression) (value, error) {
	items, diags := hcl.ExprList(expr)
	if diags.HasErrors() {
		return value{}, errors.New(`must be a list of constants, such as ["a", "b"]`)
	}

	v := value{shape: list}
	for _, item := range items {
		text, err := formatScalar(item)
		if err != nil {
			return value{}, err
		}

		v.texts = append(v.texts, text)
	}

	return v, nil
}

func evaluateMap(expr hcl.Expression) (value, error) {
	pairs, diags := hcl.ExprMap(expr)
	if diags.HasErrors() {
		return value{}, errors.New(`must be a map of constants, such as { zone = "a" }`)
	}

	v := value{shape: keyed}
	for _, pair := range pairs {
		key, err := formatScalar(pair.Key)
		if err != nil {
			return value{}, err
		}

		text, err := formatScalar(pair.Value)
		if err != nil {
			return value{}, err
		}

		v.texts = append(v.texts, key+"="+text)
	}

	return v, nil
}

// formatScalar returns a string, number or bool as a flag would accept it.
func formatScalar(expr hcl.Expression) (string, error) {
	got, diags := expr.Value(nil)
	if diags.HasErrors() {
		return "", fmt.Errorf("%s: %s", diags[0].Summary, diags[0].Detail)
	}

	if !got.IsNull() {
		switch got.Type().FriendlyName() {
		case "string":
			return got.AsString(), nil
		case "number":
			return got.AsBigFloat().Text('f', -1), nil
		case "bool":
			return fmt.Sprint(got.True()), nil
		}
	}

	return "", errors.New("must be a string, a number or a bool")
}

// setFlag sets a flag to a value of the file.
func setFlag(f *pflag.Flag, v value) error {
	slice, isList := f.Value.(pflag.SliceValue)
	isMap := f.Value.Type() == "stringToString"
	switch {
	case isList && v.shape == list:
		return slice.Replace(v.texts)
	case isList:
		return errors.New(`must be a list, such as ["a", "b"]`)
	case isMap && v.shape == keyed:
		var line strings.Builder

		w := csv.NewWriter(&line) // the flag parses its value as CSV
		if err := w.Write(v.texts); err != nil {
			return err
		}

		w.Flush()

		return f.Value.Set(strings.TrimSuffix(line.String(), "\n"))
	case isMap:
		return errors.New(`must be a map, such as { zone = "a" }`)
	case v.shape != one:
		return errors.New("must be a single value")
	}

	return f.Value.Set(v.texts[0])
}
