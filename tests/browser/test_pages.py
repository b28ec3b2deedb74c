"""Opens the pages of ``muster web`` and the reports in headless Chromium.

Each page is opened at desktop and phone sizes, in light and dark mode. A page must not be wider
than the screen, log an error, or violate an accessibility rule. Its charts must be whole and
legible. Screenshots are saved in pytest's ``tmp_path``.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

MUSTER = os.environ["MUSTER_BIN"]
TOKEN = "0123456789abcdef"
SIZES = {"desk": (1280, 900), "telephone": (390, 800)}

#: Returns the faults of a page's charts and headings.
FIND_FAULTS = """
const faults = [];
for (const chart of document.querySelectorAll('figure svg')) {
  const frame = chart.getBoundingClientRect();
  if (frame.width === 0) continue;
  if (frame.right > innerWidth) faults.push('a chart is cut off');
  for (const text of chart.querySelectorAll('text')) {
    const box = text.getBoundingClientRect();
    if (box.width === 0) continue;
    if (box.left < frame.left - 1 || box.right > frame.right + 1) faults.push(`"${text.textContent}" is cut off`);
    const pixels = parseFloat(getComputedStyle(text).fontSize) * frame.width / chart.viewBox.baseVal.width;
    if (pixels < 9) faults.push(`"${text.textContent}" has only ${pixels} pixels`);
  }
}
for (const section of document.querySelectorAll('section')) {
  const heading = section.querySelector('h2')?.textContent;
  if ([...section.querySelectorAll('caption')].some(caption => caption.textContent === heading)) faults.push(`"${heading}" is repeated`);
}
return faults.slice(0, 5);
"""


@pytest.mark.skipif(not (shutil.which("chromium") and shutil.which("chromedriver")), reason="chromium or chromedriver is not installed")
def test_the_pages_are_readable_on_a_desk_and_on_a_telephone(tmp_path: Path) -> None:
    pytest.importorskip("selenium")
    project = Project(tmp_path)
    try:
        pages = links(project)
        assert len(pages) == 11
        assert check(pages, tmp_path) == []
    finally:
        project.stop()


class Project:
    """A master with a site, a worker, and tasks of which some fail."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.env = {**os.environ, "HOME": str(home), "MUSTER_WEB_TOKEN": TOKEN}
        self.running: list[subprocess.Popen[str]] = []

    def start(self, *words: str) -> str:
        """Starts a process and returns the first line that it prints."""
        log = open(self.home / f"{len(self.running)}.log", "w")
        process = subprocess.Popen([MUSTER, *words], env=self.env, cwd=self.home, stdout=subprocess.PIPE, stderr=log, text=True)
        self.running.append(process)
        return process.stdout.readline().strip() if words[0] == "web" else ""

    def call(self, *words: str) -> None:
        subprocess.run([MUSTER, *words], env=self.env, cwd=self.home, check=True, stdout=subprocess.DEVNULL)

    def port(self, name: str) -> str:
        """Waits until a process listens, and returns its address."""
        file = self.home / name
        for _ in range(300):
            if file.exists() and file.read_text().strip():
                return f"127.0.0.1:{file.read_text().strip()}"
            time.sleep(0.1)
        raise SystemExit(f"no {name} within 30 s")

    def stop(self) -> None:
        for process in self.running:
            process.terminate()
        for process in self.running:
            process.wait(30)


def links(project: Project) -> dict[str, str]:
    """Starts everything and returns the pages by name."""
    project.start("catalog", "start", "--listen", "127.0.0.1:0", "--port-file", "catalog.port")
    project.env["MUSTER_CATALOG"] = project.port("catalog.port")
    project.start("master", "--project", "pages", "--listen", "127.0.0.1:0", "--port-file", "master.port")
    master = project.port("master.port")
    site = ["--site", "campus", "--parent", master, "--listen", "127.0.0.1:0", "--port-file", "site.port"]
    project.start("foreman", *site, "--state-dir", "site")
    project.start("worker", project.port("site.port"), "--site", "campus", "--cores", "4", "--state-dir", "worker")
    script = 'sleep 0.1; [ $(({} % 10)) != 0 ] || { echo "<script>no input</script> {}" >&2; exit 3; }'
    # It ends with 1, because some fail.
    subprocess.run(
        [MUSTER, "submit", "--wait", "--master", master, "--array", "1-60", "--", "sh", "-c", script],
        env=project.env, cwd=project.home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    )  # fmt: skip
    project.call("submit", "--master", master, "--memory", "900T", "--", "true", "a task that fits nowhere")
    project.call("submit", "--master", master, "--", "sh", "-c", "echo '<b>begun</b>'; sleep 600")
    project.call("report", "pages", "-o", "report.html")
    project.call("demo", "--rounds", "6")
    project.call("sim", "run", "replica-exchange-foremen", "-o", "simulation.html")
    link = project.start("web", "--project", "pages")
    base = link.replace("?token=", "") + "/"
    pages = {
        "overview": link,
        "tasks": f"{base}tasks?state=failed",
        "failure": f"{base}task?id=10",
        "sites": f"{base}sites",
        "files": f"{base}files",
    }
    pages |= {"workers": f"{base}workers", "running": f"{base}task?id=62", "federation": f"{base}federation"}
    reports = {"report": "report.html", "demo": "muster-demo/report.html", "simulation": "simulation.html"}
    return pages | {name: (project.home / path).as_uri() for name, path in reports.items()}


def check(pages: dict[str, str], directory: Path) -> list[str]:
    """Opens each page in each size and colour. Returns what is wrong."""
    from axe_core_python import __file__ as axe
    from selenium import webdriver

    options = webdriver.ChromeOptions()
    options.binary_location = shutil.which("chromium") or ""
    quiet = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"]
    for word in [*quiet, "--disable-component-update", "--disable-sync", "--hide-scrollbars", f"--user-data-dir={directory}/chromium"]:
        options.add_argument(word)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
    rules = (Path(axe).parent / "axe.min.js").read_text()
    wrong = []
    try:
        for name, link in pages.items():
            for size, (width, height) in SIZES.items():
                metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": size == "telephone"}
                driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
                for colour in ("light", "dark"):
                    media = {"features": [{"name": "prefers-color-scheme", "value": colour}]}
                    driver.execute_cdp_cmd("Emulation.setEmulatedMedia", media)
                    driver.get(link)
                    time.sleep(0.3)
                    what = f"{name}-{size}-{colour}"
                    driver.save_screenshot(str(directory / f"{what}.png"))
                    wide = driver.execute_script("return document.documentElement.scrollWidth - innerWidth")
                    if wide > 0:
                        wrong.append(f"{what} is {wide} pixels too wide")
                    wrong += [f"{what}: {fault}" for fault in driver.execute_script(FIND_FAULTS)]
                    driver.execute_script(rules)
                    found = driver.execute_async_script("axe.run().then(arguments[arguments.length - 1])")
                    if not found["passes"]:
                        wrong.append(f"{what}: no rule was tried")
                    for rule in found["violations"]:
                        wrong.append(f"{what}: {rule['id']}: {rule['nodes'][0]['html'][:200]}")
        wrong += check_updates(driver, pages["overview"])
        wrong += [f"a cookie is set: {cookie['name']}" for cookie in driver.get_cookies()]
        wrong += check_links(driver, pages["federation"])
        wrong += [f"logged: {entry['message']}" for entry in driver.get_log("browser") if entry["level"] == "SEVERE"]
    finally:
        driver.quit()
    return wrong


def check_links(driver, link: str) -> list[str]:
    """Follows the links from the federation's page to a project and back. Each must keep the token."""
    driver.get(link)
    for text in ("pages", "Workers", "Federation"):
        driver.find_element("link text", text).click()
    return [] if driver.current_url == link else [f"the links lead to {driver.current_url}"]


def check_updates(driver, link: str) -> list[str]:
    """Opens the table of the overview's figure, and waits for an update. It must stay open."""
    driver.get(link)
    driver.execute_script("const details = document.querySelector('details'); details.open = true; details.isOld = true")
    for _ in range(300):
        is_old, is_open = driver.execute_script("const details = document.querySelector('details'); return [details.isOld, details.open]")
        if not is_old:
            return [] if is_open else ["an update has closed a table"]
        time.sleep(0.1)
    return ["the overview is not updated"]
