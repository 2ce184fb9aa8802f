package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"path"
	"strings"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig"
)

const (
	plantPrefix = "plant/"   // of all topics of the simulated devices
	ownTopic    = "my/topic" // what the user is invited to publish to
)

// model describes a simulated device.
type model struct {
	topic      string // plant/AREA/DEVICE/MEASUREMENT; DEVICE is also the client ID
	interval   time.Duration
	payload    func(t float64) string // t is the number of seconds since the plant started
	subscribes string                 // a topic filter, or ""
}

// models is a small bottling plant. The key s unplugs the first device.
var models = []model{
	{topic: "plant/utilities/boiler/steam", interval: time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"pressure_bar":%.2f,"temperature_c":%.1f,"burner_on":%t}`, 8+wave(t, 70, 0.6)+noise(0.03), 175+wave(t, 70, 3)+noise(0.2), wave(t+17.5, 70, 1) > 0)
	}},
	{topic: "plant/utilities/compressor/air", interval: time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"pressure_bar":%.2f,"dew_point_c":%.1f}`, 7.6-1.2*ramp(t, 45)+noise(0.02), 3+wave(t, 400, 0.8)+noise(0.1))
	}},
	{topic: "plant/utilities/meter/power", interval: time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"power_kw":%.1f,"voltage_v":%.1f,"frequency_hz":%.3f}`, 142+wave(t, 180, 18)+wave(t, 45, 7)+noise(1.5), 400+wave(t, 95, 2)+noise(0.4), 50+wave(t, 33, 0.02)+noise(0.004))
	}},
	{topic: "plant/utilities/tank/level", interval: 2 * time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"level_percent":%.1f,"temperature_c":%.1f}`, 92-60*ramp(t, 240)+noise(0.2), 12+wave(t, 600, 0.7)+noise(0.05))
	}},
	{topic: "plant/line1/filler-1/process", interval: time.Second, payload: filler(120)},
	{topic: "plant/line1/pasteurizer/process", interval: time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"temperature_c":%.2f,"setpoint_c":72.5,"valve_percent":%.0f}`, 72.5+wave(t, 40, 0.5)+noise(0.05), 55-wave(t+6, 40, 14)+noise(1))
	}},
	{topic: "plant/line1/conveyor-1/motor", interval: time.Second, payload: motor(50)},
	{topic: "plant/line2/filler-2/process", interval: time.Second, payload: filler(90)},
	{topic: "plant/line2/conveyor-2/motor", interval: time.Second, payload: motor(85)},
	{topic: "plant/warehouse/cold-room/climate", interval: 2 * time.Second, payload: func(t float64) string {
		return fmt.Sprintf(`{"temperature_c":%.2f,"humidity_percent":%.1f}`, 3+2*ramp(t, 150)+noise(0.04), 82+wave(t, 150, 4)+noise(0.3))
	}},
	{topic: "plant/warehouse/thermometer/celsius", interval: 2 * time.Second, payload: func(t float64) string {
		return fmt.Sprintf("%.2f", 18+wave(t, 300, 1.5)+noise(0.05))
	}},
	{topic: "plant/office/panel/uptime", interval: 10 * time.Second, subscribes: "plant/line1/#", payload: func(t float64) string {
		return fmt.Sprintf(`{"seconds":%.0f}`, t)
	}},
}

// filler returns the payloads of a filling machine with the given usual speed.
func filler(perMinute float64) func(float64) string {
	return func(t float64) string {
		return fmt.Sprintf(`{"bottles_per_minute":%.1f,"fill_ml":%.1f}`, perMinute+wave(t, perMinute, 8)+noise(1), 500+wave(t, 25, 0.8)+noise(0.4))
	}
}

// motor returns the payloads of a motor whose load repeats with the given period, in seconds.
func motor(period float64) func(float64) string {
	return func(t float64) string {
		load := wave(t, period, 1) + wave(t, period/3, 0.3)
		return fmt.Sprintf(`{"speed_rpm":%.0f,"current_a":%.2f,"vibration_mm_s":%.2f}`, 1450-20*load+noise(2), 6.2+0.9*load+noise(0.05), 2.1+0.4*load+noise(0.12))
	}
}

func wave(t, period, amplitude float64) float64 { return amplitude * math.Sin(2*math.Pi*t/period) }

// ramp rises from 0 to 1 in each period.
func ramp(t, period float64) float64 { return math.Mod(t, period) / period }

func noise(deviation float64) float64 { return deviation * rand.NormFloat64() }

// plant is the set of simulated devices.
type plant struct{ devices []*device }

// startPlant starts a device for each model. They are spread over the gateways, and fail over to the others.
func startPlant(site []*rig.Gateway) *plant {
	p := &plant{}
	started := time.Now()
	for i, m := range models {
		d := &device{model: m, id: strings.Split(m.topic, "/")[2], started: started}
		for j := range site {
			d.brokers = append(d.brokers, site[(i+j)%len(site)].Address)
		}
		d.plugIn(time.Duration(i) * time.Second / time.Duration(len(models))) // so that they don't all publish at once
		p.devices = append(p.devices, d)
	}
	return p
}

// switchable returns the device that the user can unplug.
func (p *plant) switchable() *device { return p.devices[0] }

func (p *plant) stop() {
	for _, d := range p.devices {
		d.unplug()
	}
}

// device is a simulated device. It publishes with QoS 1, and keeps a retained status that its will sets to
// "offline". Like all devices of package rig, it does not resend a message that got no PUBACK.
type device struct {
	model
	id      string
	brokers []string
	started time.Time

	cancel context.CancelFunc // nil while it is unplugged
}

func (d *device) statusTopic() string { return path.Dir(d.topic) + "/status" }

func (d *device) running() bool { return d.cancel != nil }

// plugIn starts the device after a delay.
func (d *device) plugIn(delay time.Duration) {
	// The connection ends first, without a DISCONNECT, so that the gateway publishes the will.
	var conn connection
	ctx, cancel := context.WithCancel(context.Background())
	d.cancel = func() {
		conn.sever()
		cancel()
	}
	client := &rig.Device{
		ClientID:    d.id,
		Brokers:     d.brokers,
		Interval:    d.interval,
		Dial:        conn.dial,
		RedialDelay: 500 * time.Millisecond,
		Configure:   d.configure,
		Message: func(func(string) int64) (string, int64, []byte) {
			return d.topic, 0, []byte(d.payload(time.Since(d.started).Seconds()))
		},
	}
	time.AfterFunc(delay, func() {
		for ctx.Err() == nil {
			_ = client.Run(ctx) // it fails if PUBACKs were overdue, which is expected with two gateways down
		}
	})
}

func (d *device) configure(o *mqtt.ClientOptions) {
	o.SetWill(d.statusTopic(), "offline", 1, true)
	o.SetOnConnectHandler(func(c mqtt.Client) {
		c.Publish(d.statusTopic(), 1, true, "online")
		if d.subscribes != "" {
			c.Subscribe(d.subscribes, 1, func(mqtt.Client, mqtt.Message) {})
		}
	})
}

func (d *device) unplug() {
	if d.running() {
		d.cancel()
		d.cancel = nil
	}
}

// connection is the current network connection of a device. It is safe for concurrent use.
type connection struct {
	mu      sync.Mutex
	current net.Conn
	severed bool
}

func (c *connection) dial(address string) (_ net.Conn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.severed {
		return nil, net.ErrClosed
	}
	c.current, err = net.DialTimeout("tcp", address, probeTimeout)
	return c.current, err
}

// sever closes the connection, and makes dial fail from now on.
func (c *connection) sever() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.severed = true
	if c.current != nil {
		c.current.Close()
	}
}

// publishOnce connects, publishes a message with QoS 1, and waits for the PUBACK.
func publishOnce(broker, clientID, topic, payload string, timeout time.Duration) error {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + broker).SetClientID(clientID).SetAutoReconnect(false))
	if connected := client.Connect(); connected.Wait() && connected.Error() != nil {
		return errors.New("no gateway accepted the connection")
	}
	defer client.Disconnect(1000) // ms
	published := client.Publish(topic, 1, false, payload)
	if !published.WaitTimeout(timeout) {
		return fmt.Errorf("no response within %s", timeout)
	}
	return published.Error()
}
