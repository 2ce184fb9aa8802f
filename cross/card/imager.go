package main

import (
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"
)

// imagerSettings are those that Raspberry Pi Imager has written to cloud-init's user-data.
type imagerSettings struct {
	Hostname string `yaml:"hostname"`
}

// readImagerSettings returns what it can read. The settings are optional, and only improve the defaults.
func readImagerSettings(drive string) (s imagerSettings) {
	text, _ := os.ReadFile(filepath.Join(drive, "user-data"))
	_ = yaml.Unmarshal(text, &s)
	return s
}

// hostname returns the host name that the operator has chosen, or "".
func (s *imagerSettings) hostname() string {
	name := strings.ToLower(s.Hostname)
	if name == "raspberrypi" || checkName(name) != nil {
		return ""
	}
	return name
}
