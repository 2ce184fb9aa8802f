package board

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
)

// isInverted reports whether a named LED is lit when its brightness is 0.
//
// That is so for ACT on the boards with a BCM2712. Their device trees (bcm2712-rpi-5-b.dts in Raspberry Pi's kernel)
// declare its line as active low, although a high level lights it, so that it is lit while the SD card is idle. The
// Pi Zero has the same look from its trigger, and is not inverted.
func isInverted(root, name string) bool {
	model := read(root, "proc/device-tree/model")
	hasBCM2712 := strings.HasPrefix(model, "Raspberry Pi 5") || strings.HasPrefix(model, "Raspberry Pi Compute Module 5") // also the Pi 500
	if name != "ACT" || !hasBCM2712 {
		return false
	}
	// act_led_activelow and act_led_gpio in config.txt change these cells.
	var gpios struct{ Controller, Line, Flags uint32 }
	cells, _ := os.ReadFile(filepath.Join(root, "proc/device-tree/leds/led-act/gpios"))
	if _, err := binary.Decode(cells, binary.BigEndian, &gpios); err != nil {
		return true // as the board ships
	}
	const onboardLine, activeLow = 9, 1
	return gpios.Line == onboardLine && gpios.Flags&activeLow != 0
}
