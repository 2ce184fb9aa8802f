// Package board tests firmware/board with a real kernel in an emulator. It uses an emulated GPIO chip and LED. The tests
// need qemu and have the build tag image: `make test-image` runs them.
//
// An emulator can't test electrical properties, like the runtime of a UPS or the resistor that a line needs.
package board
