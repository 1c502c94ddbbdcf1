package api

import "testing"

func TestUnits(t *testing.T) {
	for in, want := range map[string]int64{"250m": 250, "0.5": 500, "2": 2000, "1.25": 1250} {
		t.Run(in, func(t *testing.T) {
			if got, err := ParseCPU(in); err != nil || got != want {
				t.Errorf("ParseCPU(%q) = %d, %v; want %d", in, got, err, want)
			}
		})
	}

	for in, want := range map[string]int64{
		"64Mi":  64 << 20,
		"1.5Gi": 3 << 29,
		"500M":  500e6,
		"1k":    1000,
		"4096":  4096,
	} {
		t.Run(in, func(t *testing.T) {
			if got, err := ParseMemory(in); err != nil || got != want {
				t.Errorf("ParseMemory(%q) = %d, %v; want %d", in, got, err, want)
			}
		})
	}

	for _, in := range []string{"", "abc", "-1", "1e3", "m", "0x1", "NaN", "1.2345", " 1"} {
		t.Run("cpu "+in, func(t *testing.T) {
			if n, err := ParseCPU(in); err == nil {
				t.Errorf("ParseCPU(%q) = %d, want an error", in, n)
			}
		})
	}

	for _, in := range []string{"", "Mi", "-1Mi", "1MiB", "1 Gi", "inf", "9999999999999T"} {
		t.Run("memory "+in, func(t *testing.T) {
			if n, err := ParseMemory(in); err == nil {
				t.Errorf("ParseMemory(%q) = %d, want an error", in, n)
			}
		})
	}
}

func FuzzUnits(f *testing.F) {
	for _, s := range []string{"250m", "0.5", "64Mi", "1.5Gi", "53/udp", "80", ""} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		if n, err := ParseCPU(s); err == nil && n < 0 {
			t.Errorf("ParseCPU(%q) = %d, want no negative value", s, n)
		}

		if n, err := ParseMemory(s); err == nil && n < 0 {
			t.Errorf("ParseMemory(%q) = %d, want no negative value", s, n)
		}

		if n, proto, err := Port(s).Parse(); err == nil && (n < 1 || n > 65535 || proto == "") {
			t.Errorf("Port(%q).Parse() = %d, %q; want a valid port and protocol", s, n, proto)
		}
	})
}

func TestInvalidQuantitiesAreZero(t *testing.T) {
	for name, got := range map[string]int64{
		"cpu":      CPU("much").Milli(),
		"memory":   Memory("much").Bytes(),
		"duration": int64(Duration("long").D()),
	} {
		t.Run(name, func(t *testing.T) {
			if got != 0 {
				t.Errorf("an invalid %s is %d, want 0", name, got)
			}
		})
	}
}
