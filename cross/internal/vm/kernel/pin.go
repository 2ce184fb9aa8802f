// Package kernel pins the version of a module with the Raspberry Pi's kernel and its device trees, which the emulated
// machines of tests boot. No program links it. The import prevents `go mod tidy` from removing the module from go.mod.
package kernel

import _ "github.com/gokrazy/kernel.rpi"
