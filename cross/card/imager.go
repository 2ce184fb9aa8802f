package main

import (
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"
)

// imagerHostname returns the host name that the operator has chosen in Raspberry Pi Imager, or "". It only improves the
// default, so an unreadable file is no error.
func imagerHostname(drive string) string {
	var settings struct {
		Hostname string `yaml:"hostname"`
	}
	text, _ := os.ReadFile(filepath.Join(drive, "user-data"))
	_ = yaml.Unmarshal(text, &settings)
	name := strings.ToLower(settings.Hostname)
	if name == "raspberrypi" || checkName(name) != nil {
		return ""
	}
	return name
}
