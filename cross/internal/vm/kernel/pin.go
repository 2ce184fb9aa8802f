// Package kernel pins the version of the module that contains the Raspberry Pi kernel and device trees, which
// the emulated machines boot in tests. No binary links it. The import only keeps `go mod tidy` from removing
// the module from go.mod.
package kernel

import _ "github.com/gokrazy/kernel.rpi"
