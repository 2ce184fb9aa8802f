package main

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"cistern/firmware/card"
)

// imagerHostname returns the host name that the operator has chosen in Raspberry Pi Imager, or "".
func imagerHostname(drive string) string {
	text, _ := card.ReadUserData(drive) // checkUserData reports the errors
	name, _ := parseHostname(text)
	if name = strings.ToLower(name); name == "raspberrypi" || checkName(name) != nil {
		return ""
	}
	return name
}

// checkUserData returns an error if cloud-init would ignore the settings on a card. It only says so in a log on the Pi,
// which then has no user to read it.
func checkUserData(drive string) error {
	text, err := card.ReadUserData(drive)
	if err != nil {
		return err
	}
	if !bytes.HasPrefix(bytes.TrimSpace(text), []byte("#cloud-config")) {
		return nil // cloud-init also takes scripts and archives
	}
	if _, err := parseHostname(text); err != nil {
		return fmt.Errorf("%s: %w. The Pi would boot without the host name, user, and SSH settings in it: correct the file, or flash the card again",
			filepath.Join(drive, card.UserDataFile), err)
	}
	return nil
}

// parseHostname returns the host name in a cloud-config, or an error with the number of the line that is invalid.
func parseHostname(text []byte) (name string, err error) {
	for i, line := range bytes.Split(text, []byte("\n")) {
		if !utf8.Valid(line) {
			return "", fmt.Errorf("line %d is not in UTF-8, but in another encoding such as Windows-1252", i+1)
		}
	}
	var document yaml.Node // unlike a struct, it may repeat a key, as cloud-init allows
	if err := yaml.Unmarshal(text, &document); err != nil {
		return "", errors.New("invalid YAML: " + strings.TrimPrefix(err.Error(), "yaml: "))
	}
	if len(document.Content) == 0 || document.Content[0].Tag == "!!null" {
		return "", nil // only comments
	}
	settings := document.Content[0]
	if settings.Kind != yaml.MappingNode {
		return "", fmt.Errorf(`line %d is not a setting such as "hostname: pi-1", with a space after the colon`, settings.Line)
	}
	for pair := range slices.Chunk(settings.Content, 2) {
		if pair[0].Value == "hostname" {
			name = pair[1].Value
		}
	}
	return name, nil
}
