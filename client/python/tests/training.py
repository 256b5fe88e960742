"""Trains with a framework in several ways, and records the samples of each rank. Run by test_frameworks.py.

Usage: training.py FRAMEWORK DATA OUTPUT [RESUMED-OUTPUT]
"""

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from millpond.torch import DataLoader, FileDataset, IterableDataset, ParquetDataset, PrefetchSampler

EPOCHS = 3
BATCH = 2
RANKS = int(os.environ.get("WORLD_SIZE", "1"))
Plain = torch.utils.data.DataLoader
framework, data, output, *resumed = sys.argv[1:]


def numbered(sample: dict[str, Any]) -> dict[str, int]:
    return {"x": int(sample["data"]) if "data" in sample else sample["x"]}


def record(case: str, epoch: int, samples: torch.Tensor) -> None:
    rank = torch.distributed.get_rank() if torch.distributed.is_initialized() else 0
    with open(f"{output}/{rank}.jsonl", "a") as file:
        print(json.dumps([case, epoch, samples.tolist()]), file=file)


def stream(batch_size: int = BATCH) -> IterableDataset:
    return IterableDataset(rows, batch_size=batch_size, shuffle=True)


files, rows = FileDataset(f"{data}/files", numbered), ParquetDataset(f"{data}/table", numbered, shuffle_groups=2)
WORKERS = {"num_workers": 2, "multiprocessing_context": "fork"}
SPAWNED = {"num_workers": 1, "multiprocessing_context": "spawn", "persistent_workers": True}
LOADERS: dict[str, Callable[[], Any]] = {
    "sampler": lambda: Plain(files, BATCH, sampler=PrefetchSampler(files), **WORKERS),
    "loader": lambda: DataLoader(files, BATCH, shuffle=True),
    "loader of rows": lambda: DataLoader(rows, BATCH, shuffle=True, **WORKERS),
    "stream": lambda: Plain(stream(), BATCH),
    "stream with workers": lambda: Plain(stream(5), BATCH, **WORKERS),
    "stream with persistent workers": lambda: Plain(stream(), BATCH, persistent_workers=True, **WORKERS),
    "loader of a stream": lambda: DataLoader(stream(), BATCH, **WORKERS),
}


def with_torchrun() -> None:
    loaders = {f"{name}, before": make() for name, make in LOADERS.items()}
    loaders["spawned"] = Plain(stream(), BATCH, **SPAWNED)
    torch.distributed.init_process_group("gloo")
    del os.environ["RANK"]
    for case, loader in (loaders | {name: make() for name, make in LOADERS.items()}).items():
        for epoch in range(EPOCHS):
            if not isinstance(loader, DataLoader):
                (loader.dataset if hasattr(loader.dataset, "set_epoch") else loader.sampler).set_epoch(epoch)
            for batch in loader:
                record(case, epoch, batch["x"])


def fit(case: str, loader: Any, checkpoint: str | None = None, saves: tuple[int, ...] = (), **arguments: Any) -> Any:
    import lightning

    class Model(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.layer = torch.nn.Linear(1, 1)

        def train_dataloader(self) -> Any:
            return loader() if callable(loader) else loader

        def val_dataloader(self) -> Any:
            return DataLoader(files, 16)

        def training_step(self, batch: Any) -> torch.Tensor:
            record(case, self.current_epoch, batch["x"])
            return self.layer(batch["x"].float()[:, None]).mean()

        def validation_step(self, batch: Any) -> None:
            record(f"validation: {case}", self.current_epoch, batch["x"])

        def predict_step(self, batch: Any) -> None:
            record("validation: prediction", 0, batch["x"])

        def on_train_batch_end(self, *_: Any) -> None:
            if self.global_step in saves:
                self.trainer.save_checkpoint(f"{output}/{case}, step {self.global_step}.ckpt")

        def on_train_epoch_end(self) -> None:
            if saves and self.current_epoch == 1:
                self.trainer.save_checkpoint(f"{output}/{case}, end.ckpt")

        def configure_optimizers(self) -> Any:
            if "estimate" in case:
                assert self.trainer.estimated_stepping_batches
            return torch.optim.SGD(self.parameters(), lr=0.01)

    quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False, "num_sanity_val_steps": 0}
    quiet["enable_model_summary"] = False
    arguments = {"devices": RANKS, "strategy": "ddp", **quiet, **arguments}
    trainer = lightning.Trainer(max_epochs=EPOCHS, accelerator="cpu", **arguments)
    trainer.fit(Model(), ckpt_path=checkpoint)
    return trainer


def with_lightning() -> None:
    import lightning

    for case, loader in ({f"{name}, before": make() for name, make in LOADERS.items()} | LOADERS).items():
        trainer = fit(case, loader)
    trainer.predict(trainer.lightning_module, DataLoader(files, batch_size=BATCH, seed=1))
    fit("reloaded", LOADERS["loader"], reload_dataloaders_every_n_epochs=1)
    fabric = lightning.Fabric(accelerator="cpu", devices=RANKS, strategy="ddp")
    fabric.launch()
    for case, make in LOADERS.items():
        loader = fabric.setup_dataloaders(make())
        for epoch in range(EPOCHS):
            for batch in loader:
                record(f"Fabric, {case}", epoch, batch["x"])


def with_lightning_forked() -> None:
    # The ranks inherit these, and there is no process group yet.
    for case, loader in {name: make() for name, make in LOADERS.items()}.items():
        fit(case, loader, strategy="ddp_fork", devices=2)


def with_lightning_resumed() -> None:
    from torchdata.stateful_dataloader import StatefulDataLoader

    def stateful() -> Any:
        return StatefulDataLoader(files, BATCH, sampler=PrefetchSampler(files))

    steps = len(files) // BATCH // RANKS
    cases = {name: LOADERS[name] for name in ("loader", "loader of rows", "loader of a stream")}
    for case, make in (cases | {"estimate": LOADERS["loader"], "torchdata": stateful}).items():
        if not resumed:
            fit(case, make, saves=(steps + 4, 2 * steps))
        for path in sorted(Path(resumed[0]).glob("*.ckpt")) if resumed else ():
            if path.stem.rpartition(", ")[0] == case:
                fit(path.stem, make, str(path))


def with_accelerate() -> None:
    import accelerate

    before = {f"{name}, before": make() for name, make in LOADERS.items()}
    for name, settings in {
        "": {},
        ", fetched": {"dispatch_batches": False},
        ", split": {"split_batches": True},
        ", stateful": {"use_stateful_dataloader": True},
    }.items():
        accelerator = accelerate.Accelerator(cpu=True, dataloader_config=accelerate.DataLoaderConfiguration(**settings))
        loaders = {case: accelerator.prepare(make()) for case, make in LOADERS.items()}
        if not name:
            loaders |= {case: accelerator.prepare(loader) for case, loader in before.items()}
            loaders["not prepared"] = LOADERS["loader"]()
            loaders["spawned"] = accelerator.prepare(Plain(stream(), BATCH, **SPAWNED))
        for case, loader in loaders.items():
            for epoch in range(EPOCHS):
                batches = list(loader)
                assert len(batches) == len(loader), case
                for batch in batches:
                    record(case + name, epoch, batch["x"])


def with_transformers() -> None:
    import transformers

    class Model(torch.nn.Module):
        def __init__(self, case: str) -> None:
            super().__init__()
            self.layer, self.case = torch.nn.Linear(1, 1), case

        def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
            record(self.case, int(trainer.state.epoch), x)
            return {"loss": self.layer(x.float()[:, None]).mean()}

    class Sampled(transformers.Trainer):
        def _get_train_sampler(self, dataset: Any = None) -> PrefetchSampler:
            return PrefetchSampler(self.train_dataset)

    class Loaded(transformers.Trainer):
        def get_train_dataloader(self) -> DataLoader:
            return DataLoader(self.train_dataset, self.args.train_batch_size, shuffle=True)

    # The Trainer resumes by its count of steps, so a step has four samples with any number of ranks.
    batch = 4 // RANKS
    fetched = {"accelerator_config": {"dispatch_batches": False}, "dataloader_num_workers": 2}
    cases = {
        "files": (transformers.Trainer, files, {}),
        "sampler": (Sampled, rows, {}),
        "loader": (Loaded, files, {}),
        "stream": (transformers.Trainer, stream(batch), {"dataloader_num_workers": 2}),
        "stream, fetched": (transformers.Trainer, stream(batch), fetched),
    }
    for case, (kind, dataset, settings) in cases.items():
        arguments = transformers.TrainingArguments(
            f"{output}/{case}", batch, EPOCHS, use_cpu=True, save_steps=16, disable_tqdm=True, **settings
        )
        trainer = kind(Model(case), arguments, train_dataset=dataset)
        trainer.train(f"{resumed[0]}/{case}/checkpoint-16" if resumed else None)


if __name__ == "__main__":
    globals()[f"with_{framework}"]()
    if torch.distributed.is_initialized():
        torch.distributed.barrier()
        torch.distributed.destroy_process_group()
