//go:build !linux

package board

import (
	"errors"

	"periph.io/x/conn/v3/gpio"
)

func openLine(Line) (gpio.PinIO, func(), error) { return nil, nil, errors.ErrUnsupported }

// Chips is only supported on Linux.
func Chips() ([]Chip, error) { return nil, errors.ErrUnsupported }
