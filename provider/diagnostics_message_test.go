package provider

import "testing"

// TestToSentence checks that URLs keep their case and that punctuation is not doubled.
func TestToSentence(t *testing.T) {
	for message, want := range map[string]string{
		"want a whole number":          "Want a whole number.",
		"was it cut when copied?":      "Was it cut when copied?",
		"https://c:1 is unreachable":   "https://c:1 is unreachable.",
		"one is wrong: https://c:1 is": "One is wrong: https://c:1 is.",
	} {
		t.Run(message, func(t *testing.T) {
			if got := toSentence(message); got != want {
				t.Errorf("toSentence(%q) = %q, want %q", message, got, want)
			}
		})
	}
}
