package sensitive

import "testing"

func TestRedact(t *testing.T) {
	for name, tc := range map[string]struct{ text, want string }{
		"two parts":      {Mark("a") + " printed " + Mark("b") + " twice", "X printed X twice"},
		"marks inside":   {Mark("a» b «c") + " failed", "X failed"},
		"several lines":  {Mark("a\nb") + " failed", "X failed"},
		"cut in a log":   {"check " + Mark("abcdef")[:5] + "\nnode started", "check X\nnode started"},
		"nothing marked": {"node started", "node started"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Redact(tc.text, "X"); got != tc.want {
				t.Errorf("Redact(%q) = %q, want %q", tc.text, got, tc.want)
			}
		})
	}
}
