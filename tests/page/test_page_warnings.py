"""Warnings in a browser. The supervisor's real HTTP server shows constructed reports, so no broker is needed."""

import time
from dataclasses import replace

import pytest
from playwright.sync_api import Page, expect

from tests.page.page_checks import PHONE, assert_everybody_can_use, picture
from tests.page.served_member import ServedMember
from tests.support.builders.scenes import TOKEN
from tests.support.builders.shown_reports import CLIENT, NO_LINKS, hostile, quiet, troubled


@pytest.fixture
def address(member: ServedMember) -> str:
    return member.address


def log_in(page: Page) -> None:
    page.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    expect(page.locator("#warnings")).to_contain_text("publishes to it")


def test_warnings_come_and_go_without_a_reload(page: Page, member: ServedMember) -> None:
    expect(page.locator("#warnings p")).to_have_text("none")
    member.report = troubled(at=int(time.time()))
    expect(page).to_have_title("✓ healthy, 2 warnings - rmqcluster")
    assert CLIENT.account not in page.content()
    log_in(page)

    expect(page.locator("#warnings figure")).to_contain_text("412,000 messages in /fog invoices")
    expect(page.locator("#room figure").first).to_contain_text("free disk 4.4 GiB, limit 2.0 GiB")
    expect(page.locator("#room strong")).to_have_text(["alarm in 12m00s", "alarm in 30m00s"])
    expect(page.locator(".forecast").first).to_be_visible()
    page.locator("#warnings summary").first.click()
    picture(page, "warnings", first="#warnings", last="#warnings")
    assert_everybody_can_use(page)

    member.report = replace(quiet(), unchecked=(NO_LINKS,))
    expect(page.locator("article, .forecast")).to_have_count(0)
    expect(page.locator("#warnings")).to_contain_text("not checked for link")


def test_remedies_are_folded_until_they_are_wanted(page: Page, member: ServedMember) -> None:
    page.set_viewport_size(PHONE)
    member.report = troubled()
    log_in(page)
    remedy = page.get_by_text("Start its consumers")
    expect(remedy).to_be_hidden()

    page.locator("#warnings summary").first.click()
    member.report = replace(troubled(), warnings=troubled().warnings[::-1])
    expect(page.locator("#warnings h3").first).to_contain_text("connections")
    expect(remedy).to_be_visible()
    expect(page.locator("#warnings details[open]")).to_have_count(1)


def test_hostile_names_stay_text_and_are_copied_to_the_letter(page: Page, member: ServedMember) -> None:
    member.report = hostile()
    log_in(page)
    page.context.grant_permissions(["clipboard-read"])

    page.locator("#warnings summary").first.click()
    for button, step in zip(page.locator("#warnings button").all(), hostile().warnings[0].remedy, strict=True):
        button.click()
        assert page.evaluate("navigator.clipboard.readText()") == step.to_paste()
    expect(page.locator("img")).to_have_count(0)
    assert_everybody_can_use(page)
