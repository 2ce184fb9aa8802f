// Package board drives the peripherals of a gateway's board: a GPIO line that signals a power failure, a
// button, a status LED, temperature and voltage sensors, and the disks.
//
// Use [Open] for the GPIO lines and the LED, and [ReadReport] for sensors and disks. Every peripheral is
// optional. One that is configured but does not work is listed by Problems and does not affect the others.
//
// # GPIO lines
//
// GPIO lines are accessed through the kernel's character device, using periph.io's gpioioctl. A chip is
// identified by its label ("pinctrl-rp1"), which is stable, or by its device name ("gpiochip0"), which may
// differ between kernels. A line is identified by its offset on the chip. Pin names are not supported,
// because they would require a table for every board model.
//
// Inputs are debounced: a new level takes effect only after it has been stable for some time (Settle, for the
// power-fail line). The kernel reports edges, but its queue can drop one, so each line is also polled several
// times a second.
package board
