"""Arguments whose classes the worker lacks, and models whose validators change their values."""

import collections
import dataclasses
import enum
import sys
import warnings
from typing import NamedTuple

import attrs
import blog
import pydantic
import pytest
from blog import Draft, Login, Pin, Post, Tag
from support.frames import WorkerProcess

import concoord
from concoord import standin
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")


class NewTag(Tag):
    pass


class NewDraft(Draft):
    pass


class CheckedDraft(Draft):
    captcha: str = ""


class LongTag(pydantic.BaseModel):
    name: str


class Sketch(pydantic.BaseModel):
    title: str
    tags: list[LongTag]


@dataclasses.dataclass
class Writer:
    name: str


@dataclasses.dataclass
class Author:
    name: str


@dataclasses.dataclass
class Outline:
    title: int
    tags: list[Tag]


@dataclasses.dataclass(frozen=True)
class FrozenWriter:
    name: str


@attrs.define
class Image:
    url: str


class Place(NamedTuple):
    x: int


class Feeling(enum.Enum):
    GLAD = 1


class Level(enum.IntEnum):
    HIGH = 2


class Point(NamedTuple):
    x: int


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Post) as cluster:
        yield cluster


@pytest.fixture(params=[pytest.param("cluster", marks=pytest.mark.cluster), "local"])
def post(request):
    if request.param == "local":
        yield LocalObjects(Post).get(Post)
        return
    address = request.getfixturevalue("cluster").address
    with concoord.proxy_for(Post)(address, name=request.node.name) as proxy:
        yield proxy


def losing(sent, place=""):
    """Expect the refusal of an instance of this class, which would lose its class."""
    text = f"{place} could get only an instance of \\w+ in place of {__name__}.{sent.__name__}, so"
    return pytest.raises(TypeError, match=text)


@pytest.mark.parametrize(
    ("cls", "lost", "place"),
    [
        (NewDraft, NewDraft, "the parameter 'draft' of Post.save"),
        (Draft, NewTag, "a field of Draft"),
    ],
)
def test_argument_that_would_lose_its_class_is_refused(post, cls, lost, place):
    post.keep("before")
    with losing(lost, place):
        post.save(cls(title="t", tags=[NewTag(name="a")]))
    assert post.kept() == "before"


def test_argument_of_a_constructor_is_refused_too(post):
    with losing(NewDraft):
        concoord.create(post, NewDraft(title="t"))
    assert not concoord.exists(post)


def test_class_with_the_same_name_in_another_module_gives_no_warning(post):
    assert post.show(Author("ann")) == repr([blog.Author("ann")])


def test_annotations_lead_through_containers_and_unions(post):
    ann = blog.Author("ann")
    shown = post.show(
        Author("ann"),
        images={ann: [Image("u"), None]},
        pair=(Place(1), blog.Mood.GLAD),
        bundle={"author": Author("ann")},
        one=Author("ann"),
        other=Draft(title="t"),
    )
    images = {ann: [blog.Image("u"), None]}
    pair = blog.Place(1), blog.Mood.GLAD
    assert shown == repr([ann, images, pair, {"author": ann}, ann, Draft(title="t")])
    with losing(NewDraft, "the parameter 'others' of Post.show"):
        post.show(ann, other=NewDraft(title="t"))


def in_place_of(wanted, sent):
    """Expect the refusal of an instance of `sent`, which can't become an instance of `wanted`."""
    text = f"a stand-in for {__name__}.{sent.__name__} in place of an instance of {wanted}:"
    return pytest.raises(TypeError, match=text)


@pytest.mark.parametrize(
    "value",
    [
        CheckedDraft(title="t", captcha="x"),
        Sketch(title="t", tags=[LongTag(name="too long")]),
        # The tag would only lose its class, but the title is invalid.
        Outline(7, [NewTag(name="a")]),
        Writer("ann"),
    ],
)
def test_argument_that_does_not_fit_its_annotated_class_is_refused(post, value):
    post.keep("before")
    with in_place_of("Draft", type(value)):
        post.save(value)
    assert post.kept() == "before"


@pytest.mark.parametrize(
    "arguments",
    [
        {"mood": Feeling.GLAD},
        {"moods": [blog.Mood.GLAD, Feeling.GLAD]},
        {"moods": (Feeling.GLAD,)},
        {"moods": collections.deque([Feeling.GLAD])},
        {"moods": {Feeling.GLAD: 1}},
        {"glad": Feeling.GLAD},
        {"anything": [blog.Entry(Feeling.GLAD)]},
    ],
)
def test_member_of_another_enum_is_refused(post, arguments):
    with in_place_of("Mood", Feeling):
        post.is_glad(**arguments)


def test_frozen_instance_of_another_class_is_refused(post):
    ann = FrozenWriter("ann")
    for arguments in {"images": {ann: []}}, {"bundle": {"author": ann}}:
        with in_place_of("Author", FrozenWriter):
            post.show(**arguments)
    with in_place_of("Author or Draft", FrozenWriter):
        post.show(other=ann)
    with in_place_of("Mood", Feeling):
        post.show(pair=(blog.Place(1), Feeling.GLAD))


def test_stand_in_is_accepted_where_it_satisfies_the_annotation(post):
    with pytest.warns(ConcoordWarning, match="stand-in"):
        described = post.describe(Level.HIGH, Point(1), Writer("ann"), [Feeling.GLAD])
    assert described == (True, 1, "ann")


def test_program_without_the_class_can_send_back_its_stand_in(cluster, monkeypatch):
    encoded = concoord.encode([blog.Mood.GLAD, blog.Author("ann")])
    with monkeypatch.context() as patched:
        patched.delitem(sys.modules, "blog")
        mood, author = concoord.decode(encoded)
    assert type(mood) is type(author) is standin.Record
    with concoord.connect(cluster.address) as post:
        assert post.is_glad(mood)
        assert post.show(author) == repr([blog.Author("ann")])


def test_argument_without_annotation_stays_whole_and_warns(post):
    value = [{"a": NewDraft(title="t")}]
    with pytest.warns(ConcoordWarning, match=r"Post.keep gets a stand-in .*NewDraft") as warned:
        post.keep(value)
    assert {it.filename for it in warned} == {__file__}
    assert post.kept() == value


@pytest.mark.heavy
def test_version_5_only_warns_of_a_stand_in_and_of_an_invalid_length(capfd):
    with WorkerProcess("blog.Post", version=5) as worker:
        assert worker.call("is_glad", Feeling.GLAD) is False
        worker.call("keep", Pin(digits="1234"))
        assert worker.call("shown") == "Pin(digits='hash(1234)')"
    warned = capfd.readouterr().err
    assert "gets a stand-in" in warned
    assert "a field of Pin breaks its length" in warned


@pytest.mark.heavy
def test_version_5_drops_a_field_that_the_class_lacks(capfd):
    origin = standin.Origin(standin.DATACLASS, False, False, "blog", "Draft")
    newer = standin.Record(origin, {"title": "t", "summary": "s"}, {"__unset__": []})
    with WorkerProcess("blog.Post", version=5) as worker:
        worker.call("save", newer)
        assert worker.call("shown") == "Draft(title='t', tags=[])"
    assert "Draft lacks the field 'summary'" in capfd.readouterr().err


def test_only_a_filter_for_its_class_makes_a_warning_an_error(post):
    with pytest.raises(ConcoordWarning):
        post.keep(Writer("ann"))
    with warnings.catch_warnings(record=True) as warned:
        warnings.resetwarnings()
        warnings.simplefilter("error")
        post.keep(Writer("bob"))
    assert [it.category for it in warned] == [ConcoordWarning]
    assert post.kept() == Writer("bob")


def test_validator_of_a_field_may_change_its_length(post):
    login = Login(password="secret", codes=["ab"], key="k")
    post.keep(login)
    assert post.kept() == login
    with pytest.raises(pydantic.ValidationError, match="string_too_long"):
        post.keep(login.model_copy(update={"name": "no validator"}))


def test_validator_of_a_model_does_not_excuse_an_invalid_length(post):
    post.keep("before")
    for pin in Pin(digits="1234"), Pin.model_construct(digits="12345"):
        with pytest.raises(pydantic.ValidationError, match="string_too_long") as raised:
            post.keep(pin)
        assert 'revalidate_instances="never"' in raised.value.__notes__[0]
    assert post.kept() == "before"


@pytest.mark.heavy
@pytest.mark.parametrize("version", [4, 5])
def test_warning_of_a_lost_class_needs_version_5(version, capfd):
    with WorkerProcess("blog.Post", version=version) as worker:
        worker.call("save", NewDraft(title="t"))
        assert worker.call("shown") == "Draft(title='t', tags=[])"
    # A worker logs each warning that it adds to a reply.
    assert ("loses its class" in capfd.readouterr().err) == (version == 5)


@pytest.mark.heavy
def test_calls_of_version_3_keep_their_results():
    with WorkerProcess("blog.Post", version=3) as worker:
        worker.call("save", NewDraft(title="t"))
        assert worker.call("shown") == "NewDraft(title='t', tags=[])"
        refusal = worker.call("keep", Login(password="secret")).error
        assert isinstance(refusal, pydantic.ValidationError)
