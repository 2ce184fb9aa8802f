// Package board tests firmware/board against a real kernel in an emulator, using an emulated GPIO chip and
// LED. The tests need qemu and have the build tag verify.
//
// An emulator cannot test electrical properties, such as the runtime of a UPS or the resistor that a GPIO
// line needs.
package board
