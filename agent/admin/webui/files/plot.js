// The plot of the traffic, drawn by uPlot: messages in and out, and the backlog.

/* global uPlot */
import {fill} from './dom.js'
import * as human from './human.js'

const minRange = 30   // seconds
const inFlight = 10   // seconds of messages: a smaller backlog is normal, and must not look like a peak
const spikeFactor = 5 // times the usual rate: a higher one would flatten the rest of the plot
const spikePoints = 3 // a burst of incoming messages that lasts longer than this is usual

const incrs = [...Array(15).keys()].flatMap(i => [1, 2, 5].map(n => n * 10 ** i)) // steps of the axes: not 2.5
const timeIncrs = [5, 10, 15, 30, ...[1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].map(minutes => minutes * 60)]

let chart
let from, to    // the time range, in Unix seconds
let unreported  // for each point, whether some or all gateways were not reporting
let current     // the api.Backlog of now; the last point is older, and does not say if it is only a bound
let present     // what the caption calls the last point

// plot draws the last seconds of a fleet.History, or all of it without seconds. history is undefined while it is loading.
export function plot(figure, history, seconds, backlog, lastLabel) {
  current = backlog
  present = lastLabel
  const {times = [], records = [], in: received = [], out: sent = [], partial = []} = history ?? {}
  to = times.at(-1) ?? Date.now() / 1000
  from = seconds ? to - seconds : Math.min(times[0] ?? to, to - minRange)
  const first = Math.max(0, times.findLastIndex(t => t <= from)) // its line leads into the range
  unreported = records.map((n, i) => n === null || partial[i]).slice(first)
  chart ??= draw(figure)
  chart.setData([times, records, received, sent].map(values => values.slice(first)))
  caption(figure)
  figure.querySelector('.plot').ariaLabel = description()
}

const highest = values => Math.max(0, ...values)

// usualRate returns the highest rate of incoming messages, apart from a short burst.
function usualRate(received) {
  const rates = received.filter(rate => rate > 0).sort((a, b) => b - a)
  return rates[Math.min(spikePoints, Math.floor(rates.length / 10))] ?? 0
}

// rateRange returns the range of the rates' axis. A spike, such as that of catching up after an outage, runs off the top.
function rateRange({data: [, , received, sent]}) {
  const peak = highest([...received, ...sent]), usual = usualRate(received)
  const hasSpike = usual > 0 && peak > spikeFactor * usual
  return [0, Math.max(1, hasSpike ? 2 * usual : 1.1 * peak)]
}

// peakText gives the height of each line that runs off the top.
function peakText() {
  const [, , received, sent] = chart.data, [, top] = rateRange(chart)
  const peaks = [['in', highest(received)], ['out', highest(sent)]].filter(([, peak]) => peak > top)
  return peaks.map(([name, peak]) => `↑ ${name} peaks at ${human.rate(peak)} msg/s`).join(', ')
}

function description() {
  const [times, backlog, received] = chart.data
  if (!times.length) return 'Plot of the traffic, without data'
  return `Plot of the last ${human.seconds(to - from)}. At most ${human.rate(highest(received))}/s in, and ${human.count(highest(backlog))} in the backlog`
}

// caption shows the values at the pointer, or the present ones.
function caption(figure) {
  const [times, backlog, received, sent] = chart.data
  if (!times.length) return fill(figure, {time: 'no data', in: '', out: '', backlog: '', unreported: '', peak: ''})
  const last = times.length - 1, i = Math.min(chart.cursor.idx ?? last, last)
  const isKnown = backlog[i] !== null, isPartial = isKnown && unreported[i]
  const text = (name, value) => `${name} ${isKnown ? value : 'unknown'}`
  fill(figure, {
    time: i < last ? human.clock(times[i] * 1000, times[i] % 60 !== 0) : isKnown ? present : 'now',
    in: text('in', `${human.rate(received[i])} msg/s`),
    out: text('out', `${human.rate(sent[i])} msg/s`),
    backlog: text('backlog', `${i < last ? human.count(backlog[i]) : human.backlog(current)} msg`),
    peak: peakText(),
    unreported: isPartial ? 'some gateways not reporting' : unreported.includes(true) ? 'reports missing' : '',
  })
}

// shade marks the periods in which reports are missing. A point covers the time since the previous one.
function shade(chart, color) {
  const {ctx, bbox, data: [times]} = chart
  const x = i => Math.round(Math.max(bbox.left, chart.valToPos(times[i], 'x', true)))
  ctx.save()
  ctx.fillStyle = color
  for (let i = 1; i < times.length; i++) {
    if (unreported[i]) ctx.fillRect(x(i - 1), bbox.top, x(i) - x(i - 1), bbox.height)
  }
  ctx.restore()
}

// labelWidth returns the width of an axis with these labels, in pixels.
function labelWidth(_, labels) {
  return 14 + 7 * Math.max(0, ...(labels ?? []).map(text => text.length))
}

function draw(figure) {
  const box = figure.querySelector('.plot')
  const color = name => () => getComputedStyle(box).getPropertyValue(name)
  const axis = {stroke: color('--muted'), grid: {stroke: color('--line'), width: 1}, ticks: {show: false}, font: `12px ${getComputedStyle(box).fontFamily}`}
  // A value between two gaps has no line, so it gets a dot.
  const points = {show: false, size: 5, filter: ({data}, s) => [...data[s].keys()].filter(i => data[s][i] !== null && data[s][i - 1] == null && data[s][i + 1] == null)}
  const chart = new uPlot({
    width: box.clientWidth, height: box.clientHeight,
    legend: {show: false},
    cursor: {y: false, drag: {x: false, y: false}},
    scales: {
      x: {range: () => [from, to]},
      y: {range: rateRange},
      backlog: {range: ({data}, low, high) => [0, Math.max(10, high * 1.1, inFlight * usualRate(data[2]))]},
    },
    series: [
      {},
      {scale: 'backlog', stroke: color('--backlog'), fill: color('--backlog'), points},
      {stroke: color('--accent'), width: 2, points},
      {stroke: color('--text'), width: 1.5, dash: [5, 4], points},
    ],
    axes: [
      {...axis, size: 24, space: 72, incrs: timeIncrs, values: (_, times, axis, space, incr) => times.map(t => human.clock(t * 1000, incr < 60))},
      {...axis, size: labelWidth, incrs, values: (_, rates) => rates.map(r => `${human.count(r)}/s`)},
      {...axis, size: labelWidth, incrs, scale: 'backlog', side: 1, grid: {show: false}, values: (_, counts) => counts.map(n => `${human.count(n)} msg`)},
    ],
    hooks: {setCursor: [({data}) => data[0].length && caption(figure)], drawAxes: [chart => shade(chart, color('--unreported')())]},
  }, [[], [], [], []], box)
  new ResizeObserver(() => chart.setSize({width: box.clientWidth, height: box.clientHeight})).observe(box)
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => chart.redraw())
  return chart
}
