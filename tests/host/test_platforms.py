"""A replica warns of a peer whose host has other time zone data or another math library."""

import math

import pytest
from support.ledger_site import Site
from support.waiting import until

import concoord
from concoord._host.platform_parts import platform_parts


def test_digest_shows_the_last_digit_of_one_result(monkeypatch):
    before, exp = platform_parts(), math.exp
    monkeypatch.setattr(math, "exp", lambda x: math.nextafter(exp(x), 0) if x > 9.996 else exp(x))
    after = platform_parts()
    assert [name for name in before if before[name] != after[name]] == ["results of math"]


@pytest.mark.long
def test_peer_with_other_zone_data_is_named_and_serves(site: Site, tmp_path):
    def use_zone_data(version):
        (folder := tmp_path / version).mkdir(exist_ok=True)
        (folder / "tzdata.zi").write_text(f"# version {version}\n")
        site.cluster.environment["PYTHONTZPATH"] = str(folder)

    use_zone_data("2025b")
    site.form(2)
    use_zone_data("2026c")
    site.start(2, "-b", site.address(0))
    warning = "the host of {} computes differently (time zone data: {} there, {} here)"
    until(lambda: warning.format(site.address(2), "2026c", "2025b") in site.log(0))
    until(lambda: warning.format(site.address(0), "2025b", "2026c") in site.log(2))
    with concoord.connect(site.address(2)) as ledger:
        assert ledger.add("item") == 1
    assert site.log(0).count("computes differently") == 1

    site.kill(2)
    use_zone_data("2025b")
    site.start(2)
    until(lambda: f"the host of {site.address(2)} now computes as this one does" in site.log(0))
