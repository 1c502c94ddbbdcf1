package console

import (
	"crypto/sha256"
	"encoding/hex"
	"io/fs"
	"strings"
	"testing"
)

// vendored are the pages' third-party files, with the start of their SHA-256 hashes. Their licences are in
// LICENSES.txt.
//
// preact.js has preact 11.3.0, @preact/signals 2.11.4 and htm 3.1.1 in one file, built with Vite 8 as an ES
// library from this module:
//
//	import { h, render } from 'preact'
//	import htm from 'htm'
//	export { render }
//	export { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
//	export { signal, computed, effect, batch, untracked } from '@preact/signals'
//	export const html = htm.bind(h)
//
// The terminal is @xterm/xterm 6.0.0 with @xterm/addon-fit 0.11.0, as published, without source maps.
var vendored = map[string]string{
	"preact.js":     "a04606ccfaf7",
	"xterm.mjs":     "3fd3d0046d26",
	"xterm.css":     "854a7c0fb70e",
	"addon-fit.mjs": "aa22c5f28e4d",
	"LICENSES.txt":  "",
	"preact.d.ts":   "", // our own
}

// TestVendored checks that nobody has edited third-party files.
func TestVendored(t *testing.T) {
	files, err := fs.ReadDir(embedded, "web/vendor")
	if err != nil {
		t.Fatal(err)
	}

	if len(files) != len(vendored) {
		t.Errorf("%d third-party files, want %d", len(files), len(vendored))
	}

	for _, f := range files {
		b, err := fs.ReadFile(embedded, "web/vendor/"+f.Name())
		if err != nil {
			t.Fatal(err)
		}

		sum := sha256.Sum256(b)
		if want, known := vendored[f.Name()]; !known || !strings.HasPrefix(hex.EncodeToString(sum[:]), want) {
			t.Errorf("%s is not the file that was published: its hash is %x", f.Name(), sum)
		}
	}
}

// TestFirstPageIsSmall limits the compressed scripts that the first page loads. The terminal has a page of
// its own.
func TestFirstPageIsSmall(t *testing.T) {
	files, err := loadFiles()
	if err != nil {
		t.Fatal(err)
	}

	size := 0
	for name, f := range files {
		if strings.HasSuffix(name, ".js") && !strings.HasPrefix(name, "/terminal") {
			size += len(f.gzipped)
		}
	}

	if size > 95_000 {
		t.Errorf("the scripts of the first page have %d bytes, want at most 95,000", size)
	}
}
