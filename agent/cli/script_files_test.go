package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// device returns an MQTT client that is connected to the running gateway.
func (s *script) device() (mqtt.Client, error) {
	var d *api.Document
	var err error
	// After a restart for a site config, the status is available before the listeners are.
	if !await.Until(func() bool { d, err = s.status(); return err != nil || len(d.MQTT.Listeners) > 0 }) {
		return nil, errors.New("the gateway has no listener")
	}
	if err != nil {
		return nil, err
	}
	options := mqtt.NewClientOptions().AddBroker("tcp://" + d.MQTT.Listeners[0].Address).SetClientID("script")
	options.SetConnectTimeout(await.Limit).SetKeepAlive(0).SetAutoReconnect(false)
	client := mqtt.NewClient(options)
	return client, awaitResponse(client.Connect())
}

func (s *script) status() (*api.Document, error) {
	return api.NewClient(filepath.Join(s.dir, "cistern-data", "cistern.sock")).Status(s.Context())
}

// awaitResponse waits for the response to an MQTT request.
func awaitResponse(token mqtt.Token) error {
	if !token.WaitTimeout(await.Limit) {
		return errors.New("no response")
	}
	return token.Error()
}

// publish publishes a message, waits for its PUBACK, and until the gateway has noticed that the
// client disconnected.
func (s *script) publish(topic, text string) error {
	client, err := s.device()
	if err != nil {
		return err
	}
	if err := awaitResponse(client.Publish(topic, 1, false, text)); err != nil {
		return err
	}
	client.Disconnect(0)
	await.True(s, func() bool {
		d, err := s.status()
		return err == nil && d.MQTT.Clients == 0
	}, "the gateway to notice that the client disconnected")
	return nil
}

// file runs a script command that works on a file.
func (s *script) file(name, path, arg string) error {
	switch name {
	case "mode":
		info, err := os.Stat(path)
		if err == nil && fmt.Sprintf("%04o", info.Mode().Perm()) != arg {
			err = fmt.Errorf("the mode is %04o", info.Mode().Perm())
		}
		return err
	case "chmod":
		mode, err := strconv.ParseUint(arg, 8, 32)
		if err != nil {
			return err
		}
		return os.Chmod(path, os.FileMode(mode))
	case "flip":
		offset, err := strconv.ParseInt(arg, 10, 64)
		if err != nil {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		b[offset] ^= 1
		return os.WriteFile(path, b, 0o600)
	}
	return fmt.Errorf("unknown command %q", name)
}
