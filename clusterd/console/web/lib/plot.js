import { html } from '../vendor/preact.js'

// A plot is an SVG that is stretched over its element, with labels in HTML. So it fits any width without measuring
// it, and its text keeps its size. Positions are in percent.

// Scale maps the times between two ends, in milliseconds, to positions.
export class Scale {
  constructor(from, to) {
    this.from = from
    this.to = to
  }

  position(time) {
    return Math.max(0, Math.min(100, (100 * (time - this.from)) / (this.to - this.from)))
  }

  // ticks returns up to five round local times whose labels fit between the ends.
  ticks() {
    const minutes = [5, 15, 120, 360].find(n => 5 * n * 60e3 > this.to - this.from) ?? 2 * 24 * 60

    // Local minutes keep the ticks round when daylight saving time begins or ends.
    const all = []
    for (let i = 0; !(all.at(-1) > this.to); i++) all.push(new Date(this.from).setHours(0, i * minutes, 0, 0))

    return all.filter(time => this.position(time) > 3 && this.position(time) < 95)
  }
}

const clock = (time, withSeconds) => new Date(time).toTimeString().slice(0, withSeconds ? 8 : 5)

const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' }).format

// moment returns a time, with its day unless that is today.
export const moment = (time, withSeconds) =>
  (day(time) === day(Date.now()) ? '' : `${day(time)} `) + clock(time, withSeconds)

const labelTick = time => (clock(time) === '00:00' ? day(time) : clock(time))

// roundUp returns the end of an axis: a round number whose half is round, too. Bytes have the base 1024.
function roundUp(value, base = 1000) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base))
  const decade = unit * 10 ** Math.floor(Math.log10(value / unit))

  return Math.min(base * unit, decade * [1, 2, 3, 4, 6, 8, 10].find(n => n * decade >= 0.999 * value))
}

// splitAtGaps returns the runs of points that have a value, each as a list of [x, y].
function splitAtGaps(points, toPosition) {
  const runs = [[]]

  for (const point of points) {
    const position = toPosition(point)
    if (position) {
      runs.at(-1).push(position)
    } else {
      runs.push([])
    }
  }

  return runs.filter(run => run.length)
}

// "h0" draws a dot for a run of one point.
const drawLine = run => `M${run.join('L')}h0`
const drawArea = run => `M${run[0][0]},100L${run.join('L')}V100Z`

// summarize returns the text alternative of a plot.
function summarize({ title, lines, format }, points) {
  const parts = lines.map(line => {
    const values = points.map(line.value).filter(value => value !== undefined)
    if (!values.length) return `${line.name}: no data`

    const [lowest, highest, last] = [Math.min(...values), Math.max(...values), values.at(-1)].map(format)

    return `${line.name}: from ${lowest} to ${highest}, last ${last}`
  })

  return `${title}. ${parts.join('; ')}.`
}

// Plot draws the lines of one metric, and shows their values at the selected point, or else at the last one.
//
//   metric  { title, format, empty, least, limit, base, lines: [{ name, colour, hasArea, value }] }; least is the
//           lowest end of the axis, limit its exact end, and empty the text for a plot without values
//   points  [{ time, partial, … }], with step milliseconds between them; where a value is undefined, there is a gap
//   marks   [{ key, from, to, label, style }], periods such as rollouts
export function Plot({ metric, points, step, scale, marks, selected, onSelect }) {
  const { title, lines, format } = metric
  const values = lines.flatMap(line => points.map(line.value)).filter(value => value !== undefined)
  const highest = Math.max(metric.least, ...values)
  const top = highest <= metric.limit ? metric.limit : roundUp(highest, metric.base)
  const shown = selected ?? points.at(-1)
  const isUnderCursor = time => selected && Math.abs(scale.position(time) - scale.position(selected.time)) < 18
  const ticks = scale.ticks().filter(t => !isUnderCursor(t))

  const locate = (line, point) => {
    const value = line.value(point)
    return value === undefined ? null : [scale.position(point.time), 100 * (1 - value / top)].map(n => n.toFixed(2))
  }

  const partial = points.filter(p => p.partial && lines.some(line => locate(line, p))).map(p => p.time)

  const span = (from, to) => ({
    left: `${scale.position(from)}%`,
    width: `${scale.position(to) - scale.position(from)}%`,
  })

  const select = index => onSelect(points[Math.max(0, Math.min(points.length - 1, index))]?.time)

  const point = event => {
    const box = event.currentTarget.getBoundingClientRect()
    const time = scale.from + ((event.clientX - box.x) / box.width) * (scale.to - scale.from)

    select(Math.round((time - points[0]?.time) / step))
  }

  const press = event => {
    const move = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity }[event.key]
    if (!move) return

    event.preventDefault()
    select(points.indexOf(shown) + move)
  }

  return html`
    <figure class="plot">
      <figcaption>
        <h3>${title}</h3>
        ${lines.map(line => {
          const value = shown && line.value(shown)

          return html`
            <span key=${line.name} class=${`key ${line.colour}`}>
              <i></i>${line.name} <b>${value === undefined ? '–' : format(value)}</b>
            </span>
          `
        })}
      </figcaption>
      <div class="y" aria-hidden="true">
        ${values.length > 0 && [top, top / 2, 0].map(value => html`<span>${value ? format(value) : 0}</span>`)}
      </div>
      <div
        class="area"
        tabIndex="0"
        role="img"
        aria-label=${summarize(metric, points)}
        onPointerMove=${point}
        onPointerDown=${point}
        onPointerLeave=${event => event.pointerType === 'mouse' && onSelect(undefined)}
        onBlur=${() => onSelect(undefined)}
        onKeyDown=${press}
      >
        ${partial.map(time => html`<div class="partial" style=${span(time - step / 2, time + step / 2)}></div>`)}
        ${marks.map(
          mark => html`
            <div key=${mark.key} class=${`mark ${mark.style}`} style=${span(mark.from, mark.to)}>
              ${mark.label && html`<span>${mark.label}</span>`}
            </div>
          `,
        )}
        <svg viewBox="0 0 100 100" preserveAspectRatio="none">
          <path class="rules" d="M0,0H100M0,50H100M0,100H100" />
          ${lines.toReversed().map(line => {
            const runs = splitAtGaps(points, p => locate(line, p))

            return html`
              <g key=${line.name} class=${line.colour}>
                ${line.hasArea && html`<path class="fill" d=${runs.map(drawArea).join('')} />`}
                <path class="line" d=${runs.map(drawLine).join('')} />
              </g>
            `
          })}
        </svg>
        ${!values.length && html`<p class="empty">${metric.empty}</p>`}
        ${
          selected &&
          html`
            <div class="cursor" style=${{ left: `${scale.position(selected.time)}%` }}>
              ${lines.map(line => {
                const at = locate(line, selected)
                return at && html`<i key=${line.name} class=${line.colour} style=${{ top: `${at[1]}%` }}></i>`
              })}
              <time>${moment(selected.time, step < 60e3)}</time>
            </div>
          `
        }
      </div>
      <div class="x" aria-hidden="true">
        ${ticks.map(time => html`<span style=${{ left: `${scale.position(time)}%` }}>${labelTick(time)}</span>`)}
      </div>
    </figure>
  `
}
